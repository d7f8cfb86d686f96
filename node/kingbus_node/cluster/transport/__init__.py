"""The connections between nodes: TLS, handshake, framing and links. Start at `transport`.

Tests: ``tests/unit/cluster/``, ``tests/integration/cluster/test_peer_links.py``.
"""
