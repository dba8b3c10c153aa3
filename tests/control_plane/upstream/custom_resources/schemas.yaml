# Pruning, defaults, validation and ratcheting. compare.py describes the format.

a new default shows on old objects:
- define: {properties: {size: &integer {type: integer}}}
- create: {spec: {size: 1}}
- define: {properties: {size: *integer, colour: {type: string, default: red}}}
  versions: [{selectableFields: [{jsonPath: .spec.colour}]}]
- get:
- {list: ~, query: fieldSelector=spec.colour=red}
- merge: &label {metadata: {labels: {a: b}}}

a removed field returns with its schema:
- define: &two {properties: {size: *integer, colour: &string {type: string}}}
- create: {spec: {size: 1, colour: red}}
- {create: {spec: {size: 1, colour: red}}, name: written}
- define: {properties: {size: *integer}}
- get:
- {merge: *label, name: written}
- define: *two
- list:

null is replaced by the default unless it is allowed:
- define:
    required: [size]
    properties:
      size: &defaulted {type: integer, default: 3}
      plain: *integer
      optional: {type: integer, default: 3, nullable: true}
      list: {type: array, items: *defaulted}
      map: {type: object, additionalProperties: *defaulted}
      parent: {type: object, properties: {child: *defaulted}}
    x-kubernetes-validations: [{rule: "!has(self.optional)"}]
- create: {spec: {size: ~, plain: ~, optional: ~, list: [1, ~], map: {a: ~}}}
- {create: {spec: {optional: ~, parent: {}, list: [], map: {}}}, name: empty}
- {create: {}, name: no-spec}
- {create: {spec: {}}, name: defaulted, code: 422}

unknown fields are pruned unless they are preserved:
- define:
    properties:
      open:
        type: object
        x-kubernetes-preserve-unknown-fields: true
        properties: {closed: {type: object, properties: {size: *integer}}}
      embedded:
        type: object
        x-kubernetes-embedded-resource: true
        properties: {size: *integer}
- create: {extra: 1, metadata: {extra: 1}, spec: {open: {kept: [~, {}], closed: {extra: 1}}}}
- merge: {spec: {embedded: {apiVersion: v1, kind: A, metadata: {name: a, extra: 1}, extra: 1}}}
- {merge: {spec: {embedded: {kind: ~}}}, code: 422}

a newly required field blocks only its siblings:
- define: *two
  root: &status {properties: {status: {type: object, properties: {phase: *string}}}}
  versions: &subresource [{subresources: {status: {}}}]
- create: {spec: {size: 1}}
- {define: {<<: *two, required: [colour]}, root: *status, versions: *subresource}
- {merge: {spec: {size: 2}}, code: 422}
- merge: *label
- {merge: {status: {phase: Done}}, subresource: status}

an old invalid item blocks appending to an atomic list:
- define: {properties: {size: *integer, list: &list {type: array, items: *integer}}}
- create: {spec: {list: [9]}}
- define: {properties: {size: *integer, list: {type: array, items: {type: integer, maximum: 5}}}}
- merge: {spec: {size: 1}}
- {merge: {spec: {list: [9, 1]}}, code: 422}

a new rule warns on an unchanged spec but refuses at the root:
- define: *two
- create: {spec: {size: 9}}
- define: {<<: *two, x-kubernetes-validations: [{rule: self.size < 5}]}
- merge: *label
- {merge: {spec: {colour: red}}, code: 422}
- {define: *two, root: {x-kubernetes-validations: [{rule: self.spec.size < 5}]}}
- {merge: {}, code: 422}

old duplicates in a set do not block updates:
- define: {properties: {size: *integer, list: *list}}
- create: {spec: {list: [1, 1]}}
- define: {properties: {size: *integer, list: {<<: *list, x-kubernetes-list-type: set}}}
- merge: {spec: {size: 1}}
- merge: {spec: {list: [1, 1, 2]}}
- {create: {spec: {list: [1, 1]}}, name: new, code: 422}

numbers are judged by value:
- define:
    properties:
      size: {type: integer, format: int32}
      ratio: {type: number, x-kubernetes-validations: [{rule: self / 4.0 == 0.5}]}
- create: {spec: {size: 1.0, ratio: 2}}
- merge: {spec: {size: 5000000000}}
- {merge: {spec: {size: 1.5}}, code: 422}

# Upstream cuts a limit to a whole number if the value is whole.
fractional limits are exact here:
- define: {properties: {step: {type: number, multipleOf: 0.5}, low: {type: number, minimum: 1.5}}}
- create: {spec: {step: 1.5, low: 1.5}}
- {create: {spec: {step: 2}}, name: step, code: 422, ours: 201}
- {create: {spec: {low: 1}}, name: low, ours: 422}

durations may have days and words:
- define:
    properties:
      limit:
        type: string
        format: duration
        x-kubernetes-validations: [{rule: "self <= duration('36h')"}]
- create: {spec: {limit: 1d}}
- merge: {spec: {limit: 1d12h}}
- merge: {spec: {limit: 90 minutes}}
- {merge: {spec: {limit: 2d}}, code: 422}
- {merge: {spec: {limit: soon}}, code: 422}
# Upstream reads this as five days.
- {merge: {spec: {limit: 0.5d}}, code: 422, ours: 200}

each keyword reports its path:
- define:
    properties:
      size: {type: integer, minimum: 1, maximum: 5, exclusiveMaximum: true}
      name: {type: string, minLength: 2, maxLength: 3, pattern: "^[a-zé]+$"}
      colour: {type: string, enum: [red, blue]}
      start: {type: string, format: date-time}
      port: {x-kubernetes-int-or-string: true}
      list: {<<: *list, minItems: 1, maxItems: 2}
      map: {type: object, additionalProperties: *integer, maxProperties: 1}
      choice: {type: object, <<: *two, oneOf: [{required: [size]}, {required: [colour]}]}
- create: {spec: {name: ééé, port: http, start: "2027-01-03T12:00:00Z"}}
- {merge: {spec: {size: 0, name: a, list: []}}, code: 422}
- {merge: {spec: {size: 5, name: abcd, list: [1, 2, 3]}}, code: 422}
- {merge: {spec: {name: AB, colour: green, start: today}}, code: 422}
- {merge: {spec: {size: one, port: true, list: [a], map: {a: b}}}, code: 422}
- {merge: {spec: {map: {a: 1, b: 2}}}, code: 422}
- {merge: {spec: {choice: {size: 1, colour: red}}}, code: 422}

repeated Unicode classes fit the limits:
- define:
    properties:
      title: {type: string, pattern: '^[\p{L} ]{1,1000}$'}
      names:
        type: array
        items: {type: array, items: {type: string, pattern: '^[\p{L}\p{N} ]{1,256}$'}}
- create:
    spec:
      title: &name Zwölf Boxkämpfer jagen Viktor quer über den großen Deich
      names:
      - &names [*name, *name, *name, *name, *name, *name, *name, *name, *name, *name, *name, *name]
      - *names
      - *names
      - *names
      - *names
- {merge: {spec: {title: Zwölf!}}, code: 422}
