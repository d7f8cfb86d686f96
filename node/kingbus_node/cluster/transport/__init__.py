"""The connections between nodes: TLS, handshake, framing and links. Start at `transport`."""
