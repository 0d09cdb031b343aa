use jsonwebtoken::{Algorithm, EncodingKey, Header, jwk::Jwk};
use serde_json::{Value, json};

use super::*;

const NOW: i64 = 1000;

fn rules() -> Rules {
    Rules {
        issuer_url: "https://id.example".into(),
        client_id: "skiff".into(),
        username_claim: "sub".into(),
        groups_claim: "groups".into(),
        groups_prefix: "sso:".into(),
        signing_algs: vec!["ES256".into(), "RS256".into()],
        ..Rules::default()
    }
}

/// A new key with the id `a`, and its key set.
fn key() -> (EncodingKey, KeySet) {
    let key = EncodingKey::from_ec_der(
        &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_der(),
    );
    let mut jwk = json!(Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap());
    jwk["kid"] = json!("a");
    (key, KeySet::parse(&json!({"keys": [jwk]})))
}

/// A valid token but for `changes`, a merge patch of its claims.
fn token(key: &EncodingKey, algorithm: Algorithm, id: Option<&str>, changes: &Value) -> String {
    let claims = json!({"iss": "https://id.example", "aud": "skiff", "sub": "jane", "exp": 2000});
    let header = Header {
        kid: id.map(str::to_owned),
        ..Header::new(algorithm)
    };
    jsonwebtoken::encode(&header, &skiff_schema::merge_patch(&claims, changes), key).unwrap()
}

/// The name and groups of the user, or the error.
fn judge(rules: &Rules, keys: &KeySet, token: &str) -> String {
    let authenticator = Authenticator::from(rules.clone());
    let token = UnverifiedToken::parse(token.as_bytes()).filter(|token| authenticator.recognizes(token));
    match token.map(|token| authenticator.verify(&token, keys, NOW)) {
        None => "foreign".into(),
        Some(Ok(user)) => format!("{} {}", user.name, user.groups.join(" ")),
        Some(Err(error)) => error.to_string(),
    }
}

#[test]
fn claims_map_to_a_user_or_a_reason() {
    let (key, keys) = key();
    let email = Rules {
        username_claim: "email".into(),
        ..rules()
    };
    let prefixed = |prefix: &str| Rules {
        username_prefix: prefix.into(),
        ..rules()
    };
    let tenant = Rules {
        required_claims: vec![("hd".into(), "shop".into())],
        ..prefixed("-")
    };
    for (rules, changes, start) in [
        (
            &rules(),
            json!({}),
            "https://id.example#jane system:authenticated",
        ),
        (
            &prefixed("-"),
            json!({"groups": "dev"}),
            "jane sso:dev system:authenticated",
        ),
        (
            &prefixed("sso:"),
            json!({"groups": ["a", "b"]}),
            "sso:jane sso:a sso:b system",
        ),
        (
            &prefixed("-"),
            json!({"aud": ["other", "skiff"], "nbf": 1200, "exp": 1000.5}),
            "jane",
        ),
        (&email, json!({"email": "j@example.com"}), "j@example.com"),
        (
            &email,
            json!({"email": "j@example.com", "email_verified": true}),
            "j@example.com",
        ),
        (
            &email,
            json!({"email": "j@example.com", "email_verified": false}),
            "claim \"email_verified\"",
        ),
        (
            &prefixed("-"),
            json!({"exp": "2000", "nbf": "900", "groups": ["a", null]}),
            "jane sso:a sso: system",
        ),
        (&rules(), json!({"exp": "999"}), "the token has expired"),
        (&rules(), json!({"exp": "NaN"}), "claim \"exp\""),
        (&rules(), json!({"aud": [null]}), "claim \"aud\""),
        (&email, json!({}), "claim \"email\""),
        (&tenant, json!({"hd": "shop"}), "jane"),
        (&tenant, json!({"hd": "other"}), "claim \"hd\""),
        (&tenant, json!({}), "claim \"hd\""),
        (&rules(), json!({"sub": ""}), "claim \"sub\""),
        (&rules(), json!({"groups": [1]}), "claim \"groups\""),
        (&rules(), json!({"aud": "other"}), "claim \"aud\""),
        (&rules(), json!({"aud": null}), "claim \"aud\""),
        (&rules(), json!({"exp": null}), "claim \"exp\""),
        (&rules(), json!({"exp": NOW}), "the token has expired"),
        (&rules(), json!({"nbf": 1400}), "claim \"nbf\""),
        (&rules(), json!({"iss": "https://id.example/"}), "foreign"),
        (&rules(), json!({"padding": "x".repeat(MAX_TOKEN)}), "foreign"),
    ] {
        let verdict = judge(rules, &keys, &token(&key, Algorithm::ES256, Some("a"), &changes));
        assert!(verdict.starts_with(start), "{changes}: {verdict}");
    }
}

#[test]
fn only_the_issuers_keys_and_the_configured_algorithms_sign() {
    let (own, keys) = key();
    let (other, _) = key();
    let verdict = |key, algorithm, id| judge(&rules(), &keys, &token(key, algorithm, id, &json!({})));
    assert!(verdict(&own, Algorithm::ES256, None).contains("#jane"));
    let secret = EncodingKey::from_secret(b"secret").unwrap();
    for (key, algorithm, id, error) in [
        (&other, Algorithm::ES256, Some("a"), OidcError::Signature),
        (&other, Algorithm::ES256, None, OidcError::UnknownKey),
        (&own, Algorithm::ES256, Some("b"), OidcError::UnknownKey),
        (&secret, Algorithm::HS256, Some("a"), OidcError::Algorithm),
    ] {
        assert_eq!(verdict(key, algorithm, id), error.to_string());
    }
    let signed = token(&own, Algorithm::ES256, None, &json!({}));
    let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#);
    let unsigned = format!("{header}.{}.", signed.split('.').nth(1).unwrap());
    assert_eq!(
        judge(&rules(), &keys, &unsigned),
        OidcError::Algorithm.to_string()
    );
}

#[test]
fn a_token_that_openssl_signed_with_rsa_verifies() {
    let sample: Value = serde_json::from_str(include_str!("rs256.json")).unwrap();
    let verdict = judge(
        &rules(),
        &KeySet::parse(&sample),
        sample["token"].as_str().unwrap(),
    );
    assert_eq!(verdict, "https://id.example#jane system:authenticated");
}

/// Returns a valid file with one issuer, to whose entry `changes` are applied as a merge patch.
fn file(changes: &Value) -> Value {
    let entry = json!({"issuer": {"url": "https://id.example", "audiences": ["skiff"]},
        "claimMappings": {"username": {"expression": "claims.sub"}}});
    json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
        "jwt": [skiff_schema::merge_patch(&entry, changes)]})
}

fn parse(file: &Value) -> Result<Configuration, FileError> {
    Configuration::parse(file.to_string().as_bytes(), &["https://own.example".into()])
}

fn cases(name: &str) -> Vec<Value> {
    let (mut all, _) = skiff_formats::yaml::parse::<Value>(include_bytes!("cases.yaml")).unwrap();
    serde_json::from_value(all[name].take()).unwrap()
}

#[test]
fn a_file_maps_claims_to_a_user_or_refuses_them() {
    let (key, keys) = key();
    for case in cases("tokens") {
        let configuration = parse(&file(&case["entry"])).unwrap();
        for pair in case["users"].as_array().unwrap() {
            let token = token(&key, Algorithm::ES256, Some("a"), &pair[0]);
            let token = UnverifiedToken::parse(token.as_bytes()).unwrap();
            let user = configuration.authenticators[0].verify(&token, &keys, NOW);
            assert_eq!(
                json!(user.as_ref().ok()),
                pair[1],
                "{} with {}: {user:?}",
                case["entry"],
                pair[0]
            );
        }
    }
}

#[test]
fn an_issuer_gets_a_name_of_the_cluster_only_if_the_mapping_spells_it() {
    let (key, keys) = key();
    let refused_name = |authenticator: &Authenticator, changes: Value| {
        let token = token(&key, Algorithm::ES256, Some("a"), &changes);
        let token = UnverifiedToken::parse(token.as_bytes()).unwrap();
        match authenticator.verify(&token, &keys, NOW) {
            Ok(_) => None,
            Err(OidcError::ReservedName(name)) => Some(name),
            Err(other) => panic!("{other}"),
        }
    };
    let flags = |prefix: &str| {
        Authenticator::from(Rules {
            username_prefix: "-".into(),
            groups_prefix: prefix.into(),
            ..rules()
        })
    };
    for (prefix, changes, expected) in [
        (
            "",
            json!({"groups": ["dev", "system:masters"]}),
            Some("system:masters"),
        ),
        (
            "",
            json!({"sub": "system:kube-scheduler"}),
            Some("system:kube-scheduler"),
        ),
        ("skiff:", json!({"groups": "members"}), Some("skiff:members")),
        ("", json!({"groups": ["dev", "system:authenticated"]}), None),
        ("sso:", json!({"groups": "system:masters"}), None),
        ("system:", json!({"groups": "masters"}), None),
    ] {
        assert_eq!(refused_name(&flags(prefix), changes).as_deref(), expected);
    }
    for (expression, expected) in [
        ("claims.role", Some("system:masters")),
        ("claims.sub == 'jane' ? 'system:masters' : ''", None),
    ] {
        let entry = json!({"claimMappings": {"groups": {"expression": expression}}});
        let configuration = parse(&file(&entry)).unwrap();
        let found = refused_name(
            &configuration.authenticators[0],
            json!({"role": "system:masters"}),
        );
        assert_eq!(found.as_deref(), expected);
    }
}

#[test]
fn a_fault_in_a_file_is_named_by_its_path() {
    for case in cases("faults") {
        let error = parse(&file(&case[1])).err().map(|error| error.to_string());
        let path = format!("jwt[0].{}: ", case[0].as_str().unwrap());
        assert!(
            error.as_ref().is_some_and(|error| error.starts_with(&path)),
            "{case}: {error:?}"
        );
    }
    let mut twice = file(&json!({}));
    twice["jwt"] = json!([twice["jwt"][0], twice["jwt"][0]]);
    assert!(
        parse(&twice)
            .unwrap_err()
            .to_string()
            .starts_with("jwt[1]: repeats")
    );
    let repeated = Configuration::parse(b"jwt: []\njwt: []", &[]);
    assert!(matches!(repeated, Err(FileError::Ambiguous(_))));
}

#[test]
fn no_misspelt_key_is_ignored() {
    for case in cases("tokens") {
        let mut file = file(&case["entry"]);
        file["anonymous"] = json!({"enabled": true, "conditions": [{"path": "/livez"}]});
        let text = file.to_string();
        assert!(parse(&file).is_ok());
        for (end, _) in text.match_indices("\":") {
            let misspelt = format!("{}x{}", &text[..end], &text[end..]);
            assert!(
                Configuration::parse(misspelt.as_bytes(), &[]).is_err(),
                "{misspelt}"
            );
        }
    }
}

#[test]
fn a_token_cannot_make_an_expression_run_without_limit() {
    let rule = "dyn(claims.list).all(a, dyn(claims.list).all(b, claims.text.size() > 0))";
    let configuration = parse(&file(&json!({"claimValidationRules": [{"expression": rule}]}))).unwrap();
    let claims = json!({"sub": "jane", "list": vec![0; 5000], "text": "x".repeat(20_000)});
    let error = configuration.authenticators[0].mapping.user(&claims).unwrap_err();
    assert!(error.to_string().contains("cost"), "{error}");
}
