"""A Kubernetes control plane for the tests of the operator, with real or fake pods, and checks of the CRD."""
