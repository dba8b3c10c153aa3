# Admission and conversion webhooks, with the reviews that they receive. compare.py describes the
# format.

each operation is reviewed:
- define: &sized
    properties: {size: &integer {type: integer}, colour: {type: string, default: red}}
  root: {properties: {status: {type: object, properties: {size: *integer}}}}
  versions:
  - subresources:
      status: {}
      scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size}
- mutate: [{}]
- validate: [{rule: {resources: [widgets, widgets/status, widgets/scale]}}]
- {create: &one {spec: {size: 1}}, query: dryRun=All}
- create: *one
- replace: {spec: {size: 2}}
- {merge: {spec: {size: 3}}, query: fieldManager=other}
- {merge: {status: {size: 3}}, subresource: status}
- {merge: {spec: {replicas: 4}}, subresource: scale}
- {apply: *one, name: applied}
- {delete: {propagationPolicy: Background}, name: applied}

a patched object is pruned, defaulted and validated:
- define: *sized
- mutate:
  - rule: {operations: [CREATE]}
    reply:
      warnings: [resized]
      patch: [{op: replace, path: /spec, value: {size: 7, unknown: 1}}]
  - rule: {operations: [UPDATE]}
    reply: {patch: [{op: replace, path: /spec/size, value: seven}]}
- create: *one
- {merge: *one, code: 422}

built-in kinds are reviewed:
- mutate:
  - rule: &jobs {apiGroups: [batch], resources: [jobs]}
    reply: {patch: [{op: add, path: /spec/suspend, value: true}]}
- validate: [{rule: *jobs}]
- create:
    apiVersion: batch/v1
    kind: Job
    metadata: {labels: {a: b}, annotations: {a: b}}
    spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: a}]}}}
  path: /apis/batch/v1/namespaces/$NAMESPACE/jobs
  query: dryRun=All
  ignore: [controller-uid, batch.kubernetes.io/controller-uid, piecework.dev/submitter]

a webhook is reinvoked after a later change:
- define: *sized
- mutate:
  - {reinvocationPolicy: IfNeeded}
  - {admissionReviewVersions: [v1beta1]}
  - reply: {patch: [{op: replace, path: /spec/size, value: 7}]}
- create: *one
- {create: {spec: {size: 7}}, name: unchanged}

selectors and conditions choose the requests:
- define: *sized
- mutate:
  - objectSelector: {matchLabels: {a: b}}
  - namespaceSelector: {matchLabels: {a: b}}
  - rule: {scope: Cluster}
  - matchConditions:
    - {name: grown, expression: oldObject != null && object.spec.size > oldObject.spec.size}
    - {name: user, expression: request.userInfo.username == 'ann'}
- create: *one
- merge: {metadata: {labels: {a: b}}}
- merge: {metadata: {labels: ~}}
- merge: {spec: {size: 2}}

a denial keeps its status:
- define: *sized
- validate:
  - matchConditions: [{name: a, expression: request.name == 'a'}]
    reply: {allowed: false}
  - matchConditions: [{name: b, expression: request.name == 'b'}]
    reply: {allowed: false, warnings: [late], status: {code: 409, reason: Conflict, message: full}}
- {create: *one, code: 400}
- {create: *one, name: b, code: 409}

the failure policy covers calls but not patches:
- define: *sized
- mutate:
  - {clientConfig: &closed {url: "https://127.0.0.1:1"}, failurePolicy: Ignore}
  - {clientConfig: *closed, objectSelector: {matchLabels: {fault: closed}}}
  - {reply: {uid: other}, objectSelector: {matchLabels: {fault: uid}}}
  - reply: {patch: [{op: remove, path: /absent}]}
    objectSelector: {matchLabels: {fault: patch}}
    failurePolicy: Ignore
- {create: {metadata: {labels: {fault: closed}}}, <<: &failed {code: 500, ignore: [message]}}
- {create: {metadata: {labels: {fault: uid}}}, <<: *failed}
- {create: {metadata: {labels: {fault: patch}}}, <<: *failed}
- create: *one

invalid webhooks are refused with their path:
- {validate: [{name: short}], <<: &refused {code: 422, ignore: [message]}}
- {validate: [{sideEffects: Some, timeoutSeconds: 31, failurePolicy: Retry}], <<: *refused}
- {validate: [{admissionReviewVersions: [v9]}], <<: *refused}
- {validate: [{clientConfig: {url: "http://127.0.0.1"}}], <<: *refused}
- {validate: [{clientConfig: {url: ~}}], <<: *refused}
- {validate: [{rule: {operations: ["*", CREATE]}}], <<: *refused}
- {validate: [{matchConditions: [{name: a, expression: "1 +"}]}], <<: *refused}

a webhook converts between versions:
- &converted
  define: {properties: {size: *integer, fault: {type: string}}}
  versions:
  - {}
  - schema: {openAPIV3Schema: {properties: {spec: {properties: {size: ~, count: *integer}}}}}
  definition: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1]}}}
- create: *one
- get:
# Upstream sends an empty response along, and sets the resource version after converting.
- {get: ~, version: v2, conversion: true, ignore: [response, resourceVersion]}
- {create: {spec: {count: 2}}, name: b, version: v2}
- {list: ~, version: v2}
- {merge: {spec: {count: 3}}, version: v2}
- {apply: {spec: {size: 4}}, code: 409}

apply removes a renamed field that it omits:
- *converted
- apply: {metadata: {labels: {a: b}}, spec: {size: 1, fault: "{}"}}
- {apply: {spec: {fault: "{}"}}, version: v2}
- {apply: {spec: {count: 2}}, version: v2}
- apply: {spec: {size: 3}}
- {apply: {spec: {count: 3}}, version: v2, ignore: [time]}

apply keeps a renamed field that has another owner:
- *converted
- apply: {spec: {size: 1, fault: "{}"}}
# Upstream records no time for an apply that changes only the owners.
- {apply: {spec: {count: 1}}, version: v2, query: fieldManager=second, ignore: [time]}
- {apply: {spec: {fault: "{}"}}, ignore: [time]}
- {apply: {spec: {size: 1, fault: "{}"}}, ignore: [time]}
- {apply: {}, version: v2, ignore: [time]}

apply in another version keeps a field without an owner:
- *converted
- mutate:
  - {rule: {operations: [CREATE]}, reply: {patch: [{op: add, path: /spec/size, value: 7}]}}
- apply: {spec: {fault: "{}"}}
- {apply: {spec: {fault: "{ }"}}, version: v2}

a conversion may change labels but not identity:
- <<: *converted
  definition: {conversion: {strategy: Webhook, webhook: {conversionReviewVersions: [v1beta1]}}}
- create: {spec: {fault: '{"metadata": {"labels": {"a": "b"}, "generation": 9}, "unknown": 1}'}}
- {get: ~, version: v2}
- merge: {spec: {fault: '{"metadata": {"name": "b"}}'}}
- {get: ~, version: v2, <<: *failed}
- merge: {spec: {fault: refuse}}
- {get: ~, version: v2, <<: *failed}
- delete:

an equivalent version is converted for its webhook:
- *converted
- mutate:
  - reply: {patch: [{op: replace, path: /spec/size, value: 7}]}
  - matchPolicy: Exact
- {create: {spec: {count: 1}}, version: v2}
