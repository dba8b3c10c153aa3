---
# A custom kind with two versions and a validation rule.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: palettes.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Palette, plural: palettes, shortNames: [pal], categories: [art]}
  conversion: {strategy: None}
  versions:
  - name: v1
    served: true
    storage: false
    subresources: {}
    schema: &schema
      openAPIV3Schema:
        type: object
        properties:
          spec:
            type: object
            properties:
              size:
                type: integer
                x-kubernetes-validations: [{rule: self < 10, message: too many colours}]
  - {name: v2, served: true, storage: true, schema: *schema}
