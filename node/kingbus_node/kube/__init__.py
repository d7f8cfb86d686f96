"""Updates Services from the pod (start at `leader_service`), without the operator or a Kubernetes package."""
