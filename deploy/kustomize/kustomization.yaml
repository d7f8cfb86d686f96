# The operator without Helm: kubectl apply --server-side -k deploy/kustomize
# operator.yaml is the chart rendered with its default values (scripts/manifests). Customize it here, with patches.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kingbus-system
resources:
  - namespace.yaml
  - crds/binlogclusters.yaml
  - operator.yaml
images:
  - name: kingbus
    # newName: registry.example.com/kingbus
    newTag: 0.7.0
# Clusters without spec.image run the operator's image.
replacements:
  - source:
      kind: Deployment
      name: kingbus-operator
      fieldPath: spec.template.spec.containers.[name=operator].image
    targets:
      - select: {kind: Deployment, name: kingbus-operator}
        fieldPaths: ["spec.template.spec.containers.[name=operator].env.[name=KINGBUS_OPERATOR_IMAGE].value"]
