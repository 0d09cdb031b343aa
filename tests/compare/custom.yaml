# CRDs for custom.py, with the schema features that few real ones use.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: formats.compare.example.com}
spec:
  group: compare.example.com
  scope: Namespaced
  names: {plural: formats, kind: Format}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            byte: {type: string, format: byte}
            date: {type: string, format: date}
            date-time: {type: string, format: date-time}
            duration: {type: string, format: duration}
            ipv4: {type: string, format: ipv4}
            ipv6: {type: string, format: ipv6}
            cidr: {type: string, format: cidr}
            mac: {type: string, format: mac}
            hostname: {type: string, format: hostname}
            uri: {type: string, format: uri}
            email: {type: string, format: email}
            uuid: {type: string, format: uuid}
            uuid3: {type: string, format: uuid3}
            uuid4: {type: string, format: uuid4}
            uuid5: {type: string, format: uuid5}
            bsonobjectid: {type: string, format: bsonobjectid}
            hexcolor: {type: string, format: hexcolor}
            rgbcolor: {type: string, format: rgbcolor}
            ssn: {type: string, format: ssn}
            creditcard: {type: string, format: creditcard}
            isbn: {type: string, format: isbn}
            isbn10: {type: string, format: isbn10}
            isbn13: {type: string, format: isbn13}
            k8s-short-name: {type: string, format: k8s-short-name}
            k8s-long-name: {type: string, format: k8s-long-name}
            int32: {type: integer, format: int32}
            int64: {type: integer, format: int64}
            float: {type: number, format: float}
            double: {type: number, format: double}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: shapes.compare.example.com}
spec:
  group: compare.example.com
  scope: Namespaced
  names: {plural: shapes, kind: Shape}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}, scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas}}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              properties:
                replicas: {type: integer}
                nullable: {type: string, nullable: true, default: a}
                nullableEnum: {type: string, nullable: true, enum: [a, b]}
                defaulted: {type: object, default: {}, properties: {a: {type: integer, default: 1}}}
                defaultedItems: {type: array, items: {type: string, default: a}}
                defaultedValues: {type: object, additionalProperties: {type: integer, default: 1}}
                nullableValues: {type: object, additionalProperties: {type: string, nullable: true}}
                anyValues: {type: object, additionalProperties: true}
                sized: {type: object, minProperties: 1, maxProperties: 1, additionalProperties: {type: string}}
                open: {type: number, minimum: 0.5, exclusiveMinimum: true, maximum: 9, exclusiveMaximum: true}
                even: {type: integer, multipleOf: 2}
                tenths: {type: number, multipleOf: 0.1, maximum: 3}
                numberEnum: {type: number, enum: [1, 2.5]}
                word: {type: string, minLength: 2, maxLength: 4, pattern: '^\w+$'}
                single: {type: array, minItems: 1, maxItems: 1, items: {type: string, maxLength: 1}}
                port: {x-kubernetes-int-or-string: true, minimum: 1, pattern: '^[a-z]+$'}
                anything: {x-kubernetes-preserve-unknown-fields: true}
                anyItems: {type: array, items: {x-kubernetes-preserve-unknown-fields: true}}
                partlyOpen:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  required: [closed]
                  properties: {closed: {type: object, properties: {a: {type: string}}}}
                embedded: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
                set: {type: array, x-kubernetes-list-type: set, items: {type: number, maximum: 2}}
                objectSet:
                  type: array
                  x-kubernetes-list-type: set
                  items: {type: object, x-kubernetes-map-type: atomic, properties: {a: {type: boolean}}}
                keyed:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name, protocol]
                  items:
                    type: object
                    required: [name]
                    properties: {name: {type: string}, protocol: {type: string, default: TCP}, size: {type: integer, maximum: 5}}
                union:
                  type: object
                  properties: {a: {type: string}, b: {type: integer}, c: {type: boolean}}
                  oneOf: [{required: [a]}, {required: [b], properties: {b: {minimum: 1}}}]
                  not: {required: [c]}
                combined: {type: string, allOf: [{minLength: 2}, {maxLength: 9}], anyOf: [{format: ipv4}, {pattern: ^w}]}
            status:
              type: object
              properties: {replicas: {type: integer}, phase: {type: string, default: New, enum: [New, Done]}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rules.compare.example.com}
spec:
  group: compare.example.com
  scope: Namespaced
  names: {plural: rules, kind: Rule}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            immutable:
              type: string
              maxLength: 40
              x-kubernetes-validations:
                - rule: "self == oldSelf"
            growing:
              type: integer
              x-kubernetes-validations:
                - rule: "self >= oldSelf"
                - rule: "self + 1 > 1"
            once:
              type: integer
              x-kubernetes-validations:
                - {rule: "oldSelf.hasValue() || self < 2", optionalOldSelf: true, reason: FieldValueForbidden}
            ratio:
              type: number
              x-kubernetes-validations:
                - rule: "self * 2.0 < 100.0 && self != 1.0"
            port:
              x-kubernetes-int-or-string: true
              x-kubernetes-validations:
                - rule: "type(self) == int ? self > 0 : self.endsWith('%')"
            address:
              type: string
              maxLength: 40
              x-kubernetes-validations:
                - rule: "isIP(self) ? ip(self).family() == 4 : isURL(self) && url(self).getHost() != ''"
            amount:
              type: string
              maxLength: 40
              x-kubernetes-validations:
                - rule: "quantity(self).isGreaterThan(quantity('1'))"
            label:
              type: string
              maxLength: 40
              x-kubernetes-validations:
                - rule: "!format.dns1123Label().validate(self).hasValue()"
            text:
              type: string
              maxLength: 40
              x-kubernetes-validations:
                - rule: "self.split('.').size() < 3 && self.lowerAscii() == self && self.find('[0-9]+') == ''"
                - rule: "self.substring(1).size() < 9"
            ttl:
              type: string
              format: duration
              x-kubernetes-validations:
                - rule: "self <= duration('2h')"
            since:
              type: string
              format: date-time
              x-kubernetes-validations:
                - rule: "self.getFullYear() == 2024"
            day:
              type: string
              format: date
              x-kubernetes-validations:
                - rule: "self > timestamp('2020-01-01T00:00:00Z')"
            data:
              type: string
              format: byte
              x-kubernetes-validations:
                - rule: "size(self) == 2"
            sorted:
              type: array
              maxItems: 5
              items: {type: integer}
              x-kubernetes-validations:
                - rule: "self.isSorted() && self.sum() < 100"
                - rule: "self[0] != 1"
            set:
              type: array
              maxItems: 5
              items: {type: integer}
              x-kubernetes-list-type: set
              x-kubernetes-validations:
                - rule: "self == oldSelf"
            labels:
              type: object
              maxProperties: 5
              additionalProperties: {type: string, maxLength: 40, x-kubernetes-validations: [{rule: self != 'a'}]}
              x-kubernetes-validations:
                - rule: "self.all(key, key.size() < 4) && self[?'a'].orValue('') != 'web'"
            escaped:
              type: object
              properties: {x-y: {type: integer}, namespace: {type: string}, maybe: {type: string, nullable: true}}
              x-kubernetes-validations:
                - {rule: "self.x__dash__y > 0", fieldPath: .x-y, messageExpression: "'got %d'.format([self.x__dash__y])"}
                - {rule: "has(self.__namespace__) || has(self.maybe)", reason: FieldValueRequired, message: needs one}
                - {rule: "!has(self.maybe) || self.maybe != 'b'", reason: FieldValueDuplicate}
            keyed:
              type: array
              maxItems: 5
              x-kubernetes-list-type: map
              x-kubernetes-list-map-keys: [name]
              items:
                type: object
                required: [name]
                properties:
                  name: {type: string, enum: [a, b, c]}
                  size: {type: integer, x-kubernetes-validations: [{rule: self <= oldSelf}, {rule: self != 1}]}
              x-kubernetes-validations:
                - rule: "oldSelf.all(old, self.exists(new, new.name == old.name))"
            atomic:
              type: array
              maxItems: 5
              items: {type: integer, x-kubernetes-validations: [{rule: self != 2}]}
              x-kubernetes-validations:
                - rule: "self.exists_one(item, item < 2)"
