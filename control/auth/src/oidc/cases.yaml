# Cases for the tests of `--authentication-config`. Each entry is a merge patch of a valid item of `jwt`.

# Each pair has a merge patch of a valid token's claims, and the user that it maps to, or null if the token is refused.
tokens:
- entry: {issuer: {audiences: [skiff, second], audienceMatchPolicy: MatchAny}}
  users:
  - [{}, &jane {username: jane, groups: ["system:authenticated"]}]
  - [{aud: [other, second]}, *jane]
  - [{aud: other}, null]
  - [{sub: ""}, null]
  - [{sub: null}, null]
  - [{jti: ""}, *jane]
  - [{sub: "system:anonymous"}, {username: "system:anonymous"}]
- entry:
    claimMappings:
      username: {expression: null, claim: email, prefix: "-"}
      groups: {claim: teams, prefix: ""}
      uid: {claim: id}
  users:
  - [{email: j, id: "7", teams: a}, {username: -j, uid: "7", groups: [a, "system:authenticated"]}]
  - [{email: j, id: "", teams: ["system:authenticated", a]}, {username: -j, groups: ["system:authenticated", a]}]
  - [{email: j, id: "7", email_verified: false}, null]
  - [{email: j, id: 7}, null]
  - [{email: j}, null]
- entry:
    claimMappings:
      groups: {expression: "claims.?roles.orValue(null)"}
      uid: {expression: "claims.?id.orValue('')"}
      extra: [{key: example.com/team, valueExpression: "claims.?team.orValue('')"}]
    userValidationRules:
    - {expression: "user.groups.all(group, !group.startsWith('system:'))", message: reserved}
    - {expression: "user.uid != 'root' && user.extra[?'example.com/team'].orValue([]) != ['gone']"}
  users:
  - [{}, *jane]
  - [{roles: "", team: []}, *jane]
  - [{roles: [a, "", b], team: x}, {username: jane, groups: [a, b, "system:authenticated"], extra: {example.com/team: [x]}}]
  - [{roles: [a, null]}, null]
  - [{roles: 1}, null]
  - [{roles: "system:masters"}, null]
  - [{id: root}, null]
  - [{id: 1}, null]
  - [{team: gone}, null]
- entry:
    claimValidationRules:
    - {claim: hd, requiredValue: shop}
    - {expression: "claims.?email_verified.orValue(true) == true", message: unverified}
    claimMappings: {username: {expression: "claims.email.split('@')[0]"}}
  users:
  - [{hd: shop, email: jane@example.com}, *jane]
  - [{hd: shop, email: jane@example.com, email_verified: "true"}, null]
  - [{hd: other, email: jane@example.com}, null]
  - [{email: jane@example.com}, null]
- entry:
    claimValidationRules: [{expression: "claims.end - claims.start <= 60 && type(claims.end) == double"}]
    claimMappings: {username: {expression: "claims.a__dot__b.c__dash__d + claims['a.b'].e + string(int(claims.end))"}}
  users:
  - [{start: 10, end: 70, a.b: {c-d: ja, e: ne}}, {username: jane70, groups: ["system:authenticated"]}]
  - [{start: 10, end: 71, a.b: {c-d: ja, e: ne}}, null]
  - [{end: 70, a.b: {c-d: ja, e: ne}}, null]
- entry: {claimMappings: {groups: {expression: "dyn(claims.roles).map(role, 'ci:' + role)"}}}
  users:
  - [{roles: [a]}, {username: jane, groups: ["ci:a", "system:authenticated"]}]
  - [{}, null]
- entry: {claimValidationRules: [{expression: "!('a__dot__b' in claims.org)"}]}
  users:
  - [{org: {c: 1}}, *jane]
  - [{org: {a__dot__b: 1}}, null]

# Each pair has the path that the error names, and an entry that is refused.
faults:
- [issuer.url, {issuer: {url: "http://id.example"}}]
- [issuer.url, {issuer: {url: "https://own.example"}}]
- [issuer.discoveryURL, {issuer: {discoveryURL: "https://id.example/"}}]
- [issuer.discoveryURL, {issuer: {discoveryURL: "https://id.example/a?b"}}]
- [issuer.certificateAuthority, {issuer: {certificateAuthority: /etc/ca.pem}}]
- [issuer.egressSelectorType, {issuer: {egressSelectorType: cluster}}]
- [issuer.audiences, {issuer: {audiences: []}}]
- [issuer.audiences, {issuer: {audiences: skiff}}]
- ["issuer.audiences[0]", {issuer: {audiences: [123]}}]
- ["issuer.audiences[1]", {issuer: {audiences: [a, a], audienceMatchPolicy: MatchAny}}]
- [issuer.audienceMatchPolicy, {issuer: {audiences: [a, b]}}]
- [claimMappings.username, {claimMappings: null}]
- [claimMappings.username.claim, {claimMappings: {username: {claim: sub}}}]
- [claimMappings.username.prefix, {claimMappings: {username: {prefix: ""}}}]
- [claimMappings.username.expression, {claimMappings: {username: {expression: user.uid}}}]
- [claimMappings, {claimMappings: {username: {expression: "claims.?email.orValue('claims.email_verified')"}}}]
- [claimMappings.groups.prefix, {claimMappings: {groups: {claim: groups}}}]
- ["claimMappings.extra[0].key", {claimMappings: {extra: [{key: team, valueExpression: claims.a}]}}]
- ["claimMappings.extra[0].key", {claimMappings: {extra: [{key: a.b/Team, valueExpression: claims.a}]}}]
- ["claimMappings.extra[0].key", {claimMappings: {extra: [{key: authentication.kubernetes.io/node-name, valueExpression: claims.a}]}}]
- ["claimValidationRules[0]", {claimValidationRules: [{claim: a, expression: "true"}]}]
- ["claimValidationRules[0].claim", {claimValidationRules: [{requiredValue: a}]}]
- ["claimValidationRules[0].expression", {claimValidationRules: [{}]}]
- ["claimValidationRules[0].expression", {claimValidationRules: [{expression: "'yes'"}]}]
- ["claimValidationRules[1]", {claimValidationRules: [{claim: a}, {claim: a}]}]
- ["userValidationRules[0].expression", {userValidationRules: [{expression: "!has(user.name)"}]}]
