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

# The reasons keep the causes distinct, because only upstream repeats an identical one.
named formats give the same messages:
- define:
    <<: &texts {type: array, maxItems: 64}
    items:
      <<: &text {type: string, maxLength: 99}
      x-kubernetes-validations:
      - rule: format.named('uuid').value() == format.uuid() && !format.named(self).hasValue()
      - rule: "!format.dns1123Label().validate(self).hasValue()"
        messageExpression: format.dns1123Label().validate(self).value()[0]
      - rule: "!format.dns1123Subdomain().validate(self).hasValue()"
        messageExpression: format.dns1123Subdomain().validate(self).value()[0]
      - rule: "!format.dns1035Label().validate(self).hasValue()"
        messageExpression: format.dns1035Label().validate(self).value()[0]
      - rule: "!format.dns1123LabelPrefix().validate(self).hasValue()"
        messageExpression: format.dns1123LabelPrefix().validate(self).value()[0]
        reason: FieldValueForbidden
      - rule: "!format.dns1123SubdomainPrefix().validate(self).hasValue()"
        messageExpression: format.dns1123SubdomainPrefix().validate(self).value()[0]
        reason: FieldValueForbidden
      - rule: "!format.dns1035LabelPrefix().validate(self).hasValue()"
        messageExpression: format.dns1035LabelPrefix().validate(self).value()[0]
        reason: FieldValueForbidden
      - rule: "!format.qualifiedName().validate(self).hasValue()"
        messageExpression: format.qualifiedName().validate(self).value()[0]
      - rule: "!format.labelValue().validate(self).hasValue()"
        messageExpression: format.labelValue().validate(self).value()[0]
      - rule: "!format.uuid().validate(self).hasValue()"
        messageExpression: format.uuid().validate(self).value()[0]
      - rule: "!format.byte().validate(self).hasValue()"
        messageExpression: format.byte().validate(self).value()[0]
      - rule: "!format.date().validate(self).hasValue()"
        messageExpression: format.date().validate(self).value()[0]
      - rule: "!format.datetime().validate(self).hasValue()"
        messageExpression: format.datetime().validate(self).value()[0]
- create:
    spec: ["", a, 1a, A, a-, a_-, é-, "-", a.b, a.-, a.b/C, /a, a/b/c, aGk=, aGk, "2027-01-03",
           "2027-02-30", "2027-01-03T00:00:00Z", 00000000-0000-4000-A000-000000000000]
  code: 422
- {propose: {x-kubernetes-validations: [{rule: "format.other() == format.uri()"}]}, <<: *refused}

URLs are not repaired:
- define:
    <<: *texts
    items:
      <<: *text
      x-kubernetes-validations:
      - rule: isURL(self)
      - rule: "!format.uri().validate(self).hasValue()"
- create:
    spec: ["", "*", "*?", a, /a, //a b, /%zz, "/?%zz", "/#%zz", ":a", "a:", "a:%zz", "a:/%zz", 1a:b,
           é:b, " http://a", "http://a ", "http://a\nb", "http://a/\t", http://a/%zz, http://a/b c,
           http://, http://:80, "http://a:", http://a:99999, http://a:b, http://a:1:2, "http://a#b",
           "http://a/#b", http://%61, http://%c3%a9, http://%25, http://é, http://a<b, 'http://a\b',
           http://u:p@a, http://u@v@a, http://é@a, http://u%zz@a, http://u@, "http://[::1]:80",
           "http://[::1", "http://[::1]a", "http://[fe80::1%25e]", "http://[fe80::1%e]",
           "http://[a]", "http://[]", "http://[1.2.3.4]", "http://[::ffff:1.2.3.4]", "http://a]",
           "http://a[", "http://[::1%25]", "http://[::1]]"]
  code: 422

results keep their list type, item type and offset:
- define:
    properties:
      maps:
        <<: *list
        items: {<<: *map, items: {type: object, required: [id], properties: {id: *integer}}}
      set: *set
      other: *set
      time: {type: string, format: date-time}
      waits: {<<: *list, items: {type: string, format: duration}}
      ratios: {<<: *list, items: {type: number}}
    x-kubernetes-validations:
    - rule: self.maps[0] + self.maps[1] == self.maps[1]
    - rule: size(self.maps[0] + self.maps[1] + self.maps[1]) == 2
    - rule: self.set + self.other == [3, 2, 1]
    - rule: (self.set + self.other)[2] == 3
    - rule: string(self.time) == '2027-01-03T00:30:00.5+02:00'
    - rule: string(self.time + duration('9.5s')) == '2027-01-03T00:30:10+02:00'
    - rule: string(timestamp('2027-01-03T00:00:00-01:30')) == '2027-01-03T00:00:00-01:30'
    - rule: string(timestamp('2027-01-03T00:00:00+00:00')) == '2027-01-03T00:00:00Z'
    - rule: self.time.getDate() == 2 && self.time.getMilliseconds() == 500
    - rule: self.waits.sum() == duration('0s')
    - rule: (self.waits + self.waits).sum() == duration('0s')
    - rule: self.set.filter(n, n > 9).map(n, duration('1s')).sum() < duration('1s')
    - rule: self.set.filter(n, n > 9).map(n, double(n)).sum() + 0.5 == 0.5
    - rule: self.ratios.sum() + 0.5 == 0.5
    - rule: "!optional.ofNonZeroValue(timestamp('0001-01-01T00:00:00Z')).hasValue()"
    - rule: optional.ofNonZeroValue(timestamp('1970-01-01T00:00:00Z')).hasValue()
- create:
    spec:
      maps: [[{id: 1}, {id: 2}], [{id: 2}, {id: 1}]]
      set: [1, 2]
      other: [3, 1]
      time: "2027-01-03T00:30:00.50+02:00"
      waits: []
      ratios: []

rules are checked less strictly than upstream:
- propose:
    type: array
    items: *integer
    x-kubernetes-validations: [{rule: "self.all(a, self.all(b, a == b))"}]
  <<: &accepted {code: 422, ours: 201}
- {propose: {type: string, x-kubernetes-validations: [{rule: self != null}]}, <<: *accepted}
- propose: {properties: {a: *integer}, x-kubernetes-validations: [{rule: "self['a'] == 1"}]}
  <<: *accepted
- propose:
    properties: {a: {x-kubernetes-preserve-unknown-fields: true}}
    x-kubernetes-validations: [{rule: has(self.a)}]
  <<: *accepted
