use serde_json::{Value, json};

use super::*;

fn run_with(source: &str, bindings: &Bindings<'_>) -> Result<Value, String> {
    let environment = Environment {
        object_literals: true,
        ..Environment::new(&["self", "oldSelf", "authorizer"])
    };
    let program = Program::compile(source, &environment).map_err(|error| error.to_string())?;
    program
        .evaluate(bindings, &mut Budget::new(Budget::REQUEST))
        .map_err(|error| error.to_string())
}

fn run(source: &str) -> Result<Value, String> {
    let object = json!({"n": 3, "x": 1.5, "s": "héllo", "none": null, "list": [3, 1, 2], "map": {"a": 1, "b": 2},
        "items": [{"name": "a"}, {"name": "b", "port": 80}], "long": "x".repeat(100_000), "many": vec![1; 5000]});
    let mut bindings = Bindings::new();
    bindings.json("self", &object);
    run_with(source, &bindings)
}

/// Asserts that each line evaluates to `true`.
fn assert_true(lines: &str, run: impl Fn(&str) -> Result<Value, String>) {
    let results = lines.trim().lines().map(|line| (line.trim(), run(line)));
    let wrong: Vec<_> = results.filter(|(_, result)| *result != Ok(json!(true))).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn json_values_behave_like_cel_values() {
    let lines = r#"
        .self.n == 3 && self.n > self.x && self.n == 3.0 && 2u < self.n && self.none == null
        self.list == [3, 1, 2] && [3, 1, 2] == self.list && self.list != [1, 2, 3]
        self.map == {'b': 2, 'a': 1} && {'a': 1, 'b': 2} == self.map && self.map != {'a': 1, 'c': 2}
        1 in self.list && 'a' in self.map && !('c' in self.map) && {'name': 'a'} in self.items
        self.list + [4] == [3, 1, 2, 4] && [0] + self.list == [0, 3, 1, 2]
        size(self.list) == 3 && self.map.size() == 2 && self.s.size() == 5 && self.list[2] == 2
        has(self.map.a) && !has(self.map.c) && has(self.none) && !has(self.none.a)
        type(self.list) == list && type(self.map) == map && type(self.n) == int && type(self.s) == string
        self.items.exists(i, i.port == 80) && (self.missing || true)
        self.items.filter(i, has(i.port)).map(i, i.name) == ['b'] && self.list.exists_one(i, i > 2)
        self.?missing.a.orValue(7) == 7 && self.map[?'a'].value() == 1 && self.?n.orValue(self.missing) == 3
        self.?n.optMap(n, n + 1) == optional.of(4) && !self.?missing.optFlatMap(n, optional.of(n)).hasValue()
        self.?missing.or(self.?n).value() == 3 && [?self.?missing, 1] == [1] && self.list.first().value() == 3
        !self.none.?a.hasValue() && !self.?none.?a.hasValue() && !self.n[?0].hasValue() && !self.?none[0].hasValue()
        self.map.all(k, v, self.map[k] == v) && self.list.exists(i, v, i == 1 && v == 1)
        self.list.existsOne(i, v, v > 2) && self.list.transformList(i, v, i > 0, i + v) == [2, 4]
        self.map.transformMap(k, v, v * 2) == {'a': 2, 'b': 4}
        self.map.transformMapEntry(k, v, v > 1, {v: k}) == {2: 'b'}
        self.list.all(i, a, self.list.exists(j, b, i == j && a == b))
        Object{spec: Object.spec{a__dash__b: 1}} == {'spec': {'a-b': 1}}
    "#;
    assert_true(lines, run);
    assert_eq!(
        run("[{'a': self.items[1]}, b'a']"),
        Ok(json!([{"a": {"name": "b", "port": 80}}, "YQ=="]))
    );
}

#[test]
fn kubernetes_libraries_are_available() {
    let lines = r#"
        self.s.matches(r'^\p{L}{1,255}$') && self.s.findAll(r'\pL{2}') == ['hé', 'll']
        'abc'.indexOf('x', 10) == -1 && 'abc'.lastIndexOf('c', 3) == -1 && 'abc'.indexOf('', 10) == 10
        self.s.indexOf('l') == 2 && self.s.lastIndexOf('l') == 3 && self.s.indexOf('l', 3) == 3
        self.s.lastIndexOf('l', 2) == 2 && self.s.indexOf('z') == -1 && self.s.substring(1, 3) == 'él'
        'a,b,c'.split(',', 2) == ['a', 'b,c'] && 'abc'.split('', 2) == ['a', 'bc'] && ['a', 'b'].join('-') == 'a-b'
        'aaa'.replace('a', 'b', 2) == 'bba' && ' A '.trim().lowerAscii() == 'a' && strings.quote('a') == '"a"'
        '%s has %d: %s'.format([self.s, self.n, self.list]) == 'héllo has 3: [3, 1, 2]'
        self.list.sum() == 6 && self.list.min() == 1 && self.list.max() == 3 && !self.list.isSorted()
        self.list.indexOf(1) == 1 && [1, 1].lastIndexOf(1) == 1 && self.list.sort() == [1, 2, 3]
        self.list.sortBy(i, -i) == [3, 2, 1] && [1, 1].distinct() == [1] && lists.range(2) == [0, 1]
        [self.list].flatten().slice(1, 3).reverse() == [2, 1]
        sets.contains(self.list, [1]) && sets.equivalent([1, 1], [1]) && !sets.intersects(self.list, [9])
        'a1'.matches('^\\w\\d$') && !'é'.matches('\\w') && 'a{'.matches('^a{$') && '['.matches('^[[a]$')
        '-'.matches('^[\\w-.]$') && 'a.b'.matches('^\\Qa.b\\E$') && 'a'.matches('^[[:alpha:]]{1,253}$')
        'a1b22'.find('[0-9]+') == '1' && 'a1b22'.findAll('[0-9]+') == ['1', '22']
        url('https://u@example.com:443/a b?k=1&k=2').getHost() == 'example.com:443' && !isURL('example.com')
        url('https://[::1]:80/a b').getHostname() == '::1' && url('/a b').getEscapedPath() == '/a%20b'
        url('/?k=1&k=a+b').getQuery() == {'k': ['1', 'a b']} && !isURL('https://a:b/')
        ip('10.0.0.1').family() == 4 && !isIP('010.0.0.1') && !isIP('::ffff:1.2.3.4') && !ip.isCanonical('::0:1')
        cidr('10.0.0.1/8').containsIP('10.1.1.1') && cidr('10.0.0.0/8').containsCIDR(cidr('10.1.0.0/16'))
        string(cidr('10.0.0.1/8').masked()) == '10.0.0.0/8' && cidr('::1/128').ip().isLoopback()
        quantity('1Gi').isGreaterThan(quantity('1G')) && quantity('1k') == quantity('1000') && !isQuantity('1K')
        quantity('500m').add(1).asApproximateFloat() == 1.5 && quantity('1').sub(3).asInteger() == -2
        semver('1.2.3').isGreaterThan(semver('1.2.3-rc.1')) && semver('v01.2', true).minor() == 2 && !isSemver('1.2')
        !format.dns1123Label().validate('a-b').hasValue() && format.named('uuid').value().validate('a').hasValue()
        !format.dns1123LabelPrefix().validate('a-').hasValue() && jsonpatch.escapeKey('a/b~') == 'a~1b~0'
        [timestamp('2026-03-29T00:59:59Z'), timestamp('2026-03-29T01:00:00Z')].map(t, t.getHours('Europe/Berlin')) == [1, 3]
        timestamp('2026-01-01T00:00:00Z').getMinutes('Asia/Kathmandu') == 45 && timestamp('2026-01-01T07:00:00Z').getHours('') == 7
        timestamp('9999-12-31T23:00:00Z').getHours('America/New_York') == 18
        timestamp('2020-01-01T00:00:00Z') + duration('25h') > timestamp('2020-01-02T00:00:00Z')
        type(duration('1s')) == google.protobuf.Duration && duration('1h').getMinutes() == 60
    "#;
    assert_true(lines, run);
}

#[test]
fn errors_name_their_cause() {
    for (source, message) in [
        ("1 +", "ERROR: <input>:1:4: Syntax error"),
        (
            "self.a ||\n other",
            "ERROR: <input>:2:2: undeclared reference to 'other' (in container '')\n |  other\n | .^",
        ),
        ("self.frob()", "undeclared reference to 'frob'"),
        ("self.list.all(i, true) && i", "undeclared reference to 'i'"),
        (
            "self.s.startsWith()",
            "found no matching overload for 'startsWith'",
        ),
        ("self.s.matches('(')", "error parsing regexp"),
        ("variables.a", "undefined field 'a'"),
        ("Other{a: 1}", "undeclared reference to 'Other'"),
        ("self.missing", "no such key: missing"),
        ("self.list[3]", "index out of bounds: 3"),
        ("self.n + self.s", "no such overload"),
        ("self.n / 0", "division by zero"),
        ("cidr('10.0.0.0/8').isMask()", "undeclared reference to 'isMask'"),
        ("ip('1.2.3')", "parse error during conversion from string"),
        (
            "self.list.transformMapEntry(i, v, {'a': v})",
            "key already exists",
        ),
        ("self.n.all(i, v, true)", "no such overload"),
        ("self.none[0]", "no such overload"),
        ("0.0 / 0.0 < 1.0", "no such overload"),
        ("duration('2562048h')", "type conversion error"),
        ("duration('2562047h') + duration('1h')", "integer overflow"),
        ("[duration('2562047h'), duration('1h')].sum()", "integer overflow"),
        (
            "timestamp('9000-01-01T00:00:00Z') - timestamp('2000-01-01T00:00:00Z')",
            "integer overflow",
        ),
    ] {
        let error = run(source).unwrap_err();
        assert!(error.contains(message), "{source}: {error}");
    }
}

#[test]
fn expensive_expressions_are_refused() {
    let doubling = format!("[self.long]{}", ".map(a, a + a)".repeat(30));
    let nesting = format!("[1]{}", ".map(a, [a, a])".repeat(40));
    for source in [
        "self.many.all(a, self.many.all(b, a == b)) || true",
        "self.many.map(a, self.many).flatten()",
        "self.many.all(i, a, self.many.all(j, b, a == b))",
        "self.many.transformMap(i, a, self.long + 'x')",
        "self.many.map(a, self.long + 'x')",
        "self.long.replace('x', self.long)",
        "self.many.map(a, 'x').join(self.long)",
        "'%s'.format([self.many.map(a, self)])",
        "lists.range(1000000000)",
        "lists.range(5000).distinct()",
        &doubling,
        &nesting,
    ] {
        assert_eq!(
            run(source).map(drop),
            Err(EvalError::CostLimit.to_string()),
            "{source}"
        );
    }
    assert_eq!(run("self.many.map(a, a + 1).all(a, a == 2)"), Ok(json!(true)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
async fn a_budget_is_shared_and_costly_work_completes_off_the_worker() {
    let task = tokio::spawn(async {
        let program = Program::compile("size(lists.range(20000))", &Environment::default()).unwrap();
        let mut budget = Budget::new(100_000);
        [(); 3].map(|()| program.evaluate(&Bindings::new(), &mut budget))
    });
    assert_eq!(
        task.await.unwrap(),
        [Ok(json!(20000)), Ok(json!(20000)), Err(EvalError::BudgetSpent)]
    );
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
fn nesting_is_evaluated_or_refused_within_a_small_stack() {
    let shapes: [fn(usize) -> String; 9] = [
        |n| format!("{}1{}", "(".repeat(n), ")".repeat(n)),
        |n| format!("{}1{}", "[".repeat(n), "]".repeat(n)),
        |n| format!("1{}", "+1".repeat(n)),
        |n| format!("self{}", ".?a".repeat(n)),
        |n| format!("'a'{}", ".trim()".repeat(n)),
        |n| format!("{}1", "!-".repeat(n)),
        |n| format!("{}1", "false&&true?0:".repeat(n)),
        |n| format!("{}true{}", "[1].all(i,v,".repeat(n), ")".repeat(n)),
        |n| format!("{}1{}", "dyn(".repeat(n), ")".repeat(n)),
    ];
    let check = move || {
        for shape in shapes {
            for depth in [1, 2, 3, 5, 8, 11, 20, 60, 80, 120, 240] {
                let _ = run(&shape(depth));
            }
            let error = run(&shape(5000)).unwrap_err();
            assert!(
                error.contains("recursion limit exceeded"),
                "{}: {error}",
                shape(1)
            );
        }
        assert_eq!(run(&format!("1{}", "+1".repeat(200))), Ok(json!(201)));
        assert_eq!(run(&format!("true{}", "&&1==1".repeat(5000))), Ok(json!(true)));
        assert!(
            run(&" ".repeat(100_001))
                .unwrap_err()
                .contains("code point size exceeds limit")
        );
    };
    std::thread::Builder::new()
        .stack_size(1 << 20)
        .spawn(check)
        .unwrap()
        .join()
        .unwrap();
}

/// A schema in which a property's name is its type.
enum Named {
    Object,
    Scalar(Scalar),
    Set,
    Keyed(Vec<String>),
}

impl Schema for Named {
    fn scalar(&self) -> Scalar {
        if let Self::Scalar(scalar) = self {
            *scalar
        } else {
            Scalar::Json
        }
    }

    fn list_type(&self) -> ListType<'_> {
        match self {
            Self::Set => ListType::Set,
            Self::Keyed(keys) => ListType::Map(keys),
            _ => ListType::Atomic,
        }
    }

    fn items(&self) -> Option<&dyn Schema> {
        None
    }

    fn property(&self, name: &str) -> Option<&dyn Schema> {
        static KEYED: std::sync::LazyLock<Named> =
            std::sync::LazyLock::new(|| Named::Keyed(vec!["k".to_owned()]));
        Some(match name {
            "double" => &Self::Scalar(Scalar::Double),
            "bytes" => &Self::Scalar(Scalar::Bytes),
            "date" => &Self::Scalar(Scalar::Date),
            "time" => &Self::Scalar(Scalar::DateTime),
            "duration" => &Self::Scalar(Scalar::Duration),
            "set" => &Self::Set,
            "keyed" => &*KEYED,
            _ => return None,
        })
    }

    fn values(&self) -> Option<&dyn Schema> {
        None
    }
}

#[test]
fn a_schema_types_values() {
    let object = json!({"double": 1, "bytes": "YQ==", "date": "2020-01-02", "time": "2020-01-02T01:30:00Z",
        "duration": "1h30m", "set": [1, 2], "keyed": [{"k": 1, "v": 1}, {"k": 2}], "a-b.c": 1, "if": 2, "none": null});
    let mut bindings = Bindings::new();
    bindings.typed("self", &object, &Named::Object);
    bindings.optional("oldSelf", None, &Named::Object);
    let lines = "
        self.double / 2.0 == 0.5 && self.bytes == b'a' && self.date + self.duration == self.time
        self.set == [2, 1] && self.set != [1, 1] && self.set + [2, 3] == [1, 2, 3]
        self.keyed + [{'k': 1, 'v': 5}] == [{'k': 1, 'v': 5}, {'k': 2}]
        self.a__dash__b__dot__c == 1 && self.__if__ == 2 && !has(self.none) && !oldSelf.hasValue()
    ";
    assert_true(lines, |source| run_with(source, &bindings));
}

#[test]
fn variables_are_evaluated_once_and_fail_only_when_read() {
    let names = ["base", "twice", "broken", "unused"];
    let compile = |source, known: usize| {
        Program::compile(
            source,
            &Environment {
                variables: &names[..known],
                ..Environment::default()
            },
        )
        .unwrap()
    };
    let sources = [
        "size(lists.range(1000))",
        "variables.base * 2",
        "1 / 0",
        "lists.range(900000)",
    ];
    let variables = [0, 1, 2, 3].map(|i| Variable {
        name: names[i].to_owned(),
        program: compile(sources[i], i),
    });
    let mut bindings = Bindings::new();
    let mut budget = Budget::new(3000);
    let mut run = |source| {
        let program = compile(source, 4);
        bindings.define(&variables, &program, &mut budget);
        program
            .evaluate(&bindings, &mut budget)
            .map_err(|error| error.to_string())
    };
    assert_eq!(run("true ? variables.twice : variables.broken"), Ok(json!(2000)));
    assert_eq!(run("variables.base"), Ok(json!(1000)));
    assert_eq!(
        run("variables.broken").unwrap_err(),
        "composited variable \"broken\" fails to evaluate: division by zero"
    );
}

#[test]
fn authorization_checks_reach_the_authorizer() {
    struct Echo;
    impl Authorizer for Echo {
        fn check(&self, c: &Check<'_>) -> Decision {
            let account = c.service_account.unwrap_or_default().1;
            let reason = [account, c.verb, c.path, c.group, c.resource, c.namespace].join(",");
            Decision {
                allowed: c.verb == "get",
                reason,
            }
        }
    }
    let mut bindings = Bindings::new();
    bindings.authorizer(
        &Echo,
        &Check {
            resource: "pods",
            namespace: "ns",
            ..Check::default()
        },
    );
    let lines = "
        authorizer.group('apps').resource('r').namespace('n').check('get').reason() == ',get,,apps,r,n'
        authorizer.serviceAccount('n', 'sa').path('/x').check('put').reason() == 'sa,put,/x,,,'
        authorizer.requestResource.check('get').reason() == ',get,,,pods,ns'
        authorizer.path('/').check('get').allowed() && !authorizer.path('/').check('put').allowed()
    ";
    assert_true(lines, |source| run_with(source, &bindings));
}

#[test]
fn durations_and_base64_are_parsed_as_in_go() {
    assert!(
        run("duration('soon')")
            .unwrap_err()
            .starts_with("type conversion error")
    );
    assert_eq!(library::formats::decode_base64("aGl="), Some(b"hi".to_vec()));
}

#[test]
fn values_have_the_text_of_kubernetes() {
    let lines = r#"
        [1e21, 1e6, 999999.0, 1234567.5, 0.0001, 0.00001].map(x, string(x)).join(' ') == '1e+21 1e+06 999999 1.2345675e+06 0.0001 1e-05'
        [1.0, -1.0, 0.0].map(x, string(x / 0.0)) == ['+Inf', '-Inf', 'NaN'] && string(duration('1h')) == '3600s'
        ['2020-01-01T00:00:00.5Z', '2020-01-01T00:00:00+01:00'].all(t, string(timestamp(t)) == t)
        '%.1f%% %s %s'.format([1.5, 1e6, '%s'.format([self.items[0]])]) == '1.5% 1e+06 {"name":"a"}'
        '%s'.format([['a', 'é\n"\x01\u00a0']]) == r'["a", "é\n\"\x01\u00a0"]'
        '%s %s'.format([{'b': 1.5, 'a': [null, true, 1u]}, {10: 1, 9: 2}]) == '{"a":[null, true, 1], "b":1.500000} {10:1, 9:2}'
        '%s'.format([[b'a', duration('1h'), int, 1.0 / 0.0]]) == '[b"a", duration("3600s"), int, "+Inf"]'
        '%s'.format([net.IP]) == 'net.IP' && type(cidr('::1/128')) == net.CIDR
    "#;
    assert_true(lines, run);
}
