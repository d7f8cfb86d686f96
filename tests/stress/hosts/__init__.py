"""``make hosts``: faults on hosts with real systemd and ssh, under an application that writes through HAProxy."""
