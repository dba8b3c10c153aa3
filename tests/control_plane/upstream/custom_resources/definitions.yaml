# CustomResourceDefinitions and the endpoints that they add. compare.py describes the format.

# Upstream's messages print Go values.
invalid schemas are refused with their path:
- {propose: {properties: {a: {}}}, <<: &refused {code: 422, ignore: [message]}}
- {propose: {type: text}, <<: *refused}
- {propose: {type: array}, <<: *refused}
- {propose: {type: string, pattern: "("}, <<: *refused}
- {propose: {type: integer, default: one}, <<: *refused}
- {propose: {default: {unknown: 1}}, <<: *refused}
- {propose: {$ref: "#/a"}, <<: *refused}
- {propose: {type: array, items: &integer {type: integer}, uniqueItems: true}, <<: *refused}
- {propose: {type: array, items: {type: object}, x-kubernetes-list-type: map}, <<: *refused}
- {propose: {properties: {a: *integer}, additionalProperties: *integer}, <<: *refused}
- {propose: {anyOf: [{type: object}]}, <<: *refused}
- {propose: {}, root: {properties: {metadata: {type: object, required: [labels]}}}, <<: *refused}

invalid names and versions are refused with their path:
- {propose: {}, definition: {names: {plural: others}}, <<: *refused}
- {propose: {}, definition: {names: {shortNames: [A]}}, <<: *refused}
- {propose: {}, definition: {scope: Global}, <<: *refused}
- {propose: {}, definition: {preserveUnknownFields: true}, <<: *refused}
- {propose: {}, definition: {conversion: {strategy: Webhook}}, <<: *refused}
- {propose: {}, versions: [{schema: ~}], <<: *refused}
# Upstream also blames `status.storedVersions`, which it has filled in itself.
- {propose: {}, versions: [{}, {storage: true}], code: 422, ignore: [message, causes]}
- {propose: {}, versions: [{}, {name: v1}], <<: *refused}
- {propose: {}, versions: [{selectableFields: [{jsonPath: .spec.absent}]}], <<: *refused}
- {propose: {}, versions: [{additionalPrinterColumns: [{name: A, jsonPath: .a}]}], <<: *refused}
- {propose: {}, versions: [{subresources: {scale: {specReplicasPath: .a}}}], <<: *refused}

the scope and stored versions cannot be dropped:
- define: {}
- {define: {}, definition: {scope: Cluster}, <<: *refused}
- {define: {}, versions: [{name: v2}], <<: *refused}

status and scale are written separately:
- define: &sized {properties: {size: *integer}}
  root:
    properties:
      status:
        type: object
        default: {}
        properties: {size: *integer, phase: {type: string, default: New}, pods: {type: string}}
  versions:
  - subresources:
      status: {}
      scale:
        specReplicasPath: .spec.size
        statusReplicasPath: .status.size
        labelSelectorPath: .status.pods
- create: {spec: {size: 1}, status: {phase: Done, size: 9}}
- merge: {spec: {size: 2}, status: {size: 2}}
- {merge: {spec: {size: 3}, status: {size: 3, pods: a=b}}, subresource: status}
- {merge: {status: {size: many}}, subresource: status, <<: *refused}
- {get: ~, subresource: scale}
- {merge: {spec: {replicas: 4}}, subresource: scale}
# Upstream records no time for the manager of the scale, and makes that of the status the owner of
# labels that it drops.
- {get: ~, ignore: [time]}
- {merge: {spec: {size: -1}}, code: 422}
- merge: {metadata: {labels: {a: b}}, status: {size: 4}}
  subresource: status
  ignore: [managedFields]
- {list: ~, path: /apis/$GROUP/v1, ignore: [storageVersionHash]}

an absent field matches the empty selector:
- {define: *sized, versions: [{selectableFields: [{jsonPath: .spec.size}]}]}
- create: {spec: {}}
- {create: {spec: {size: 0}}, name: zero}
- {list: ~, query: fieldSelector=spec.size=}
- {list: ~, query: fieldSelector=spec.size=0}
- {list: ~, query: fieldSelector=spec.other=0, code: 400}
- {list: ~, query: limit=1, as: PartialObjectMetadataList}

columns show the first match:
- define: {x-kubernetes-preserve-unknown-fields: true}
  versions:
  - additionalPrinterColumns:
    - {name: First, type: string, jsonPath: ".spec.parts[*].name"}
    - {name: Filter, type: boolean, jsonPath: ".spec.parts[?(@.name=='b')].ready"}
    - {name: List, type: string, jsonPath: .spec.parts, priority: 1}
    - {name: Integer, type: integer, jsonPath: .spec.ratio}
    - {name: Number, type: number, jsonPath: .spec.ratio}
    - {name: Mismatch, type: boolean, jsonPath: .spec.ratio}
    - {name: Absent, type: date, jsonPath: .spec.absent}
- create: {spec: {ratio: 1.5, parts: [{name: a}, {name: b, ready: true}]}}
- {list: ~, as: Table, ignore: [description]}

writes are stricter than for built-in kinds:
- define: *sized
- create: {spec: {size: 1, unknown: 1}}
- {create: {}, code: 409}
- {create: {}, name: A, code: 422}
- {create: {spec: {unknown: 1}}, name: b, query: fieldValidation=Strict, code: 400}
- {replace: {metadata: {resourceVersion: ""}}, code: 422}
- replace: {spec: {size: 2}}
- replace: {spec: {size: 2}}
- {strategic: {spec: {size: 3}}, code: 415}
- {apply: {spec: {unknown: 1}}, code: 500}
- patch: &operations [{op: replace, path: /spec/size, value: 3}]
# Python's client sends a JSON patch with this content type.
- {merge: *operations, code: 400, ignore: [message]}
- delete:
- {get: ~, code: 404}

finalizers delay the deletion of a cluster-scoped object:
- {define: *sized, definition: {scope: Cluster}}
- create: {metadata: {finalizers: [example.com/hold]}}
- delete:
- merge: {metadata: {finalizers: ~}}
- list:

versions share their objects:
- {define: *sized, versions: [{}, {deprecated: true}, {served: false}]}
- {create: {spec: {size: 1}}, version: v2}
- get:
- {apply: {spec: {size: 2}}, code: 409}
- {list: ~, version: v2}
- {get: ~, version: v3, code: 404, ignore: [body]}
- {list: ~, path: /apis/$GROUP}

apply follows list and map types:
- define:
    properties:
      atomic: &list {type: array, items: *integer}
      set: {<<: *list, x-kubernetes-list-type: set}
      map: &map {type: object, additionalProperties: *integer}
      whole: {<<: *map, x-kubernetes-map-type: atomic}
      open: {type: object, x-kubernetes-preserve-unknown-fields: true}
      ports: &ports
        type: array
        x-kubernetes-list-type: map
        x-kubernetes-list-map-keys: [port, protocol]
        items:
          type: object
          required: [port]
          properties: {port: *integer, protocol: {type: string, default: TCP}, weight: *integer}
- apply:
    spec: {atomic: [1], set: [1], map: {a: 1}, whole: {a: 1}, open: {a: {b: 1}}, ports: [{port: 1}]}
- apply:
    spec: {set: [2], map: {b: 2}, open: {a: {c: [2]}}, ports: [{port: 1, protocol: TCP, weight: 2}]}
  query: fieldManager=second
- {apply: {spec: {atomic: [2], whole: {b: 2}}}, query: fieldManager=third, code: 409}
- {apply: {spec: {whole: {b: 2}}}, query: fieldManager=third&force=true}
- apply: {spec: {atomic: []}}
- apply: {spec: {atomic: []}}

two managers apply to one status:
- define: *sized
  root: {properties: {status: {type: object, properties: {ports: *ports}}}}
  versions: [{subresources: {status: {}}}]
- {apply: {status: {}}, subresource: status, code: 404}
- apply: {spec: {size: 1}, status: {ports: [{port: 9}]}}
- {apply: {spec: {size: 2}, status: {ports: [{port: 1}]}}, subresource: status}
- {apply: {status: {ports: [{port: 2}]}}, subresource: status, query: fieldManager=second}
- {apply: {status: {}}, subresource: status}

subresources do not add the defaults of their version to the spec:
- define: {properties: {size: *integer, extra: *integer}}
  root: {properties: {status: {type: object, properties: {size: *integer, extra: *integer}}}}
  versions:
  - subresources: &subresources
      status: {}
      scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}
  - subresources: *subresources
    schema:
      openAPIV3Schema:
        properties: {spec: &defaulted {properties: {extra: {default: 7}}}, status: *defaulted}
- create: {spec: {size: 1}}
- merge: {status: {size: 1}}
  <<: &status {subresource: status, version: v2, ignore: [managedFields]}
- {replace: {spec: {}, status: {size: 2}}, <<: *status}
- {apply: {status: {size: 2}}, <<: *status}
- {merge: {spec: {replicas: 2}}, subresource: scale, version: v2}
- {get: ~, ignore: [managedFields]}
- {merge: {metadata: {labels: {a: b}}}, version: v2, ignore: [managedFields]}

the collection of all namespaces is only for reading:
- define: {}
- {create: {}, <<: &all {path: /apis/$GROUP/v1/widgets, code: 404}}
- {delete: ~, name: "", <<: *all}
- {merge: {}, name: "", <<: *all}
- {get: ~, <<: *all}

apply reports duplicate keys by line:
- define: {x-kubernetes-preserve-unknown-fields: true}
- apply: &duplicates |
    apiVersion: $GROUP/v1
    kind: Widget
    metadata: {name: a}
    spec:
      c: c # A comment.
      c: &two 2
      d: [c, c, {c: *two, "c": 3}]
      d:
        c: 1
  <<: &strict {query: fieldManager=first&fieldValidation=Strict, code: 400}
- apply: *duplicates
- {apply: *duplicates, query: fieldManager=first&fieldValidation=Ignore}
- apply: '{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "name": "a"}}'
  path: /api/v1/namespaces/$NAMESPACE/configmaps
  <<: *strict
