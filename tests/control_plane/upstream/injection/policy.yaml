# Adds containers to each Pod as a service mesh does: an init container, a native sidecar that exits
# with 143, and an ordinary sidecar in first place. The label `proxy` chooses how that one ends.
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicy
metadata: {name: mesh}
spec:
  reinvocationPolicy: Never
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
    objectSelector:
      matchExpressions: [{key: proxy, operator: NotIn, values: [none]}]
  variables:
    - name: ending
      expression: >-
        {"exits": "true", "fails": "exit 7", "stays": "trap exit TERM; sleep 999 & wait"}[
          object.metadata.?labels.?proxy.orValue("exits")]
  mutations:
    - patchType: ApplyConfiguration
      applyConfiguration:
        expression: >-
          Object{
            metadata: Object.metadata{annotations: {
              "kubectl.kubernetes.io/default-container": object.spec.containers[0].name
            }}
          }
    - patchType: JSONPatch
      jsonPatch:
        expression: >-
          (has(object.spec.initContainers) ? [] : [
            JSONPatch{op: "add", path: "/spec/initContainers", value: []}
          ]) + [
            JSONPatch{op: "add", path: "/spec/initContainers/0", value: Object.spec.initContainers{
              name: "mesh-init", image: "busybox", imagePullPolicy: "Never",
              command: ["echo", "iptables rules set"]
            }},
            JSONPatch{op: "add", path: "/spec/initContainers/1", value: Object.spec.initContainers{
              name: "mesh-agent", image: "busybox", imagePullPolicy: "Never",
              restartPolicy: "Always",
              command: ["sh", "-c", "trap 'exit 143' TERM; echo agent is ready; sleep 999 & wait"]
            }},
            JSONPatch{op: "add", path: "/spec/containers/0", value: Object.spec.containers{
              name: "a-proxy", image: "busybox", imagePullPolicy: "Never",
              command: ["sh", "-c", "echo proxy is ready; " + variables.ending]
            }}
          ]
---
apiVersion: admissionregistration.k8s.io/v1beta1
kind: MutatingAdmissionPolicyBinding
metadata: {name: mesh}
spec: {policyName: mesh}
