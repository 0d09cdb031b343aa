# A custom resource with each feature of a structural schema. It is compared like a built-in kind.
metadata: {name: gadgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Gadget, listKind: GadgetList, plural: gadgets, singular: gadget}
  versions:
  - name: v1
    served: true
    storage: true
    subresources:
      status: {}
      scale: {specReplicasPath: .spec.replicas, statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}
    additionalPrinterColumns:
    - {name: Replicas, type: integer, jsonPath: .spec.replicas}
    - {name: Port, type: string, jsonPath: '.spec.ports[?(@.name=="a")].number'}
    - {name: Set, type: string, jsonPath: .spec.set}
    - {name: Ratio, type: number, jsonPath: .spec.ratio}
    schema:
      openAPIV3Schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            properties:
              replicas: {type: integer, format: int32, default: 1}
              ratio: {type: number, minimum: 0, exclusiveMinimum: true, multipleOf: 0.5}
              enabled: {type: boolean}
              word: {type: string, pattern: '^[a-zé]*$', minLength: 1, maxLength: 63}
              choice: {type: string, enum: [a, b], default: a}
              optional: {type: string, nullable: true, default: b}
              immutable: {type: string, x-kubernetes-validations: [rule: self == oldSelf]}
              time: {type: string, format: date-time}
              bytes: {type: string, format: byte}
              host: {type: string, format: hostname}
              share: {x-kubernetes-int-or-string: true}
              any: {x-kubernetes-preserve-unknown-fields: true}
              values: {type: object, x-kubernetes-preserve-unknown-fields: true}
              list: {type: array, minItems: 1, maxItems: 8, items: {type: string}}
              set: {type: array, x-kubernetes-list-type: set, items: {type: integer}}
              map: {type: object, maxProperties: 1, additionalProperties: {type: string}}
              atomic: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: integer, default: 1}}
              nested: {type: object, default: {}, properties: {a: {type: string, default: a}, b: {type: integer}}}
              union: {type: object, oneOf: [required: [a], required: [b]], properties: {a: {type: string}, b: {type: string}}}
              ports:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [name, protocol]
                items:
                  type: object
                  required: [name]
                  properties:
                    name: {type: string}
                    protocol: {type: string, default: TCP}
                    number: {type: integer, maximum: 65535, x-kubernetes-validations: [rule: self > 0]}
          status:
            type: object
            properties:
              replicas: {type: integer}
              selector: {type: string}
              phase: {type: string, default: a}
