"""``kingbus setup``, for clusters without Kubernetes."""
