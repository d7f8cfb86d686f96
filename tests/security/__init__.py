"""Tests of Kingbus against misbehaving sources, clients, peers and API servers, which are fakes on loopback."""
