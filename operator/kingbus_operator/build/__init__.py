"""The Kubernetes objects of a cluster, with one pure builder per kind. Start at `objects`.

A builder takes ``Inputs`` and returns a plain dictionary for server-side apply. It has exactly the fields that the
operator owns, without API server defaults or empty values.
"""
