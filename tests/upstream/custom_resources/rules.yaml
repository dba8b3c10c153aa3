# CEL in x-kubernetes-validations. compare.py describes the format.

a transition rule needs both values:
- define:
    properties:
      size: {type: integer, x-kubernetes-validations: &immutable [{rule: self == oldSelf}]}
- create: {spec: {}}
- merge: {spec: {size: 1}}
- {merge: {spec: {size: 2}}, code: 422}
- merge: {spec: {size: ~}}

equality ignores the order of sets and maps and sees preserved fields:
- define:
    x-kubernetes-validations: *immutable
    properties:
      atomic: &list {type: array, maxItems: 9, items: &integer {type: integer}}
      set: &set {<<: *list, x-kubernetes-list-type: set}
      map: &map
        type: array
        maxItems: 9
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [id]
        items:
          type: object
          required: [id]
          properties: {id: *integer, size: {type: integer, x-kubernetes-validations: *immutable}}
      open: {type: object, x-kubernetes-preserve-unknown-fields: true}
- create: {spec: {atomic: [1, 2], set: [1, 2], map: [{id: 1}, {id: 2}], open: {a: 1}}}
- merge: {spec: {set: [2, 1], map: [{id: 2}, {id: 1}]}}
- {merge: {spec: {atomic: [2, 1]}}, code: 422}
- {merge: {spec: {open: {a: 2}}}, code: 422}

items of a map list are paired by key:
- define: {properties: {map: *map}}
- create: {spec: {map: [{id: 1, size: 1}]}}
- merge: {spec: {map: [{id: 2, size: 2}, {id: 1, size: 1}]}}
- {merge: {spec: {map: [{id: 1, size: 2}]}}, code: 422}

the left side decides how lists are compared:
- define:
    properties:
      left: {<<: *set, x-kubernetes-validations: [{rule: "self == [1, 2]"}]}
      right: {<<: *set, x-kubernetes-validations: [{rule: "[1, 2] == self"}]}
- create: {spec: {left: [2, 1], right: [1, 2]}}
- {merge: {spec: {right: [2, 1]}}, code: 422}

expressions have the values that cel-go gives them:
- define:
    x-kubernetes-validations:
    - rule: "[{'a': 1}, {'b': 2}].exists(x, x.b == 2)"
    - rule: "![0, 2].all(x, 2 / x == 2)"
    - rule: timestamp('2027-01-03T00:30:00+02:00').getHours() == 22
    - rule: timestamp('2027-01-03T12:00:00Z').getHours('Europe/Berlin') == 13
    - rule: string(duration('1h30m')) == '5400s'
    - rule: string(1000000.0) == '1e+06'
    - rule: size('é') == 1
- create: {spec: {}}

rules read metadata and escaped names:
- define:
    properties: {namespace: *integer, a-b: *integer, c_d: *integer}
    x-kubernetes-validations:
    - rule: self.namespace + self.__namespace__ + self.a__dash__b + self.c_d == 4
  root: {x-kubernetes-validations: [{rule: size(self.metadata.name) < 3, message: too long}]}
- create: &ones {spec: {namespace: 1, a-b: 1, c_d: 1}}
- {create: *ones, name: long, code: 422}

a rule chooses its message, reason and path:
- define:
    properties: {size: *integer}
    x-kubernetes-validations:
    - {rule: self.size != 1, messageExpression: "self.size > 0 ? 'positive' : 'negative'"}
    - {rule: self.size != 2, message: not two, reason: FieldValueForbidden, fieldPath: .size}
    - {rule: oldSelf.hasValue() || self.size != 3, optionalOldSelf: true}
- {create: {spec: {size: 1}}, code: 422}
- {create: {spec: {size: 2}}, code: 422}
- {create: {spec: {size: 3}}, code: 422}
- {create: {spec: {size: one}}, code: 422}
- {create: {spec: {}}, code: 422}
- create: {spec: {size: 4}}
- merge: {spec: {size: 3}}

invalid rules are refused with the definition:
- propose: {x-kubernetes-validations: [{rule: "duration('1d') > duration('1h')"}]}
  <<: &refused {code: 422, ignore: [message]}
- {propose: {x-kubernetes-validations: [{rule: "1 +"}]}, <<: *refused}
- {propose: {x-kubernetes-validations: [{rule: "unknown(self)"}]}, <<: *refused}
- {propose: {x-kubernetes-validations: [{rule: "other == 1"}]}, <<: *refused}
- {propose: {x-kubernetes-validations: [{rule: "self.absent == 1"}]}, <<: *refused}
- {propose: {x-kubernetes-validations: [{rule: "true", fieldPath: .absent}]}, <<: *refused}
- {propose: {x-kubernetes-validations: [{rule: "true", reason: Other}]}, <<: *refused}
- propose: {<<: *list, items: {type: integer, x-kubernetes-validations: *immutable}}
  <<: *refused
