# The permissions that the Kubernetes executor needs in the namespace of its Jobs.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: graft-executor
rules:
  - { apiGroups: [batch], resources: [jobs], verbs: [create, list, watch, patch, deletecollection] }
  - { apiGroups: [""], resources: [pods], verbs: [list, deletecollection] }
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [""], resources: [events], verbs: [list] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: graft-executor
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: graft-executor }
subjects:
  # Add `namespace` if Graft runs in another one, or name a User or Group instead.
  - { kind: ServiceAccount, name: graft }
