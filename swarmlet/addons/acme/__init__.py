"""Orders a certificate from an ACME CA (RFC 8555), with the HTTP-01 or DNS-01 challenge.

    orders.py       the two steps of an order, and when to renew, with the library `acme`
    dnsrecords.py   the record for DNS-01. A fleet's hub makes it for its sites (api/fleet/dns.py)
    __main__.py     one step as a process of its own, which the leader starts (daemon/certifier.py)

The process keeps nothing. The leader stores the order between the steps. That takes the answer to
the challenge to every ingress, and lets the next leader finish the same order.

Needs the extra `swarmlet[acme]` on the managers.
"""
