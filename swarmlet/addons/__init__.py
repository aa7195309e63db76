"""Optional products. Each runs as a process of its own, and costs nothing while it is off.

ingress/      an HTTP and HTTPS reverse proxy in front of services
functions/    a gateway with the API of OpenFaaS
proxy/        the reverse proxy under those two
acme/         the client that orders the ingress's certificates
dashboard/    the web interface, and the API for users on the network
fleet/        the link between the hub of a fleet and its sites
cri/          the Container Runtime Interface, for a kubelet
scan/         the packages in an image, and their known vulnerabilities
gitops/       keeps stacks as a git repository says, and rolls stacks back
backups/      scheduled backups of the swarm and its volumes, with restic
volumes/      moves a volume to another node, or converts it
alerts/       sends one message of an alert, as JSON or through Apprise
privileges.py gives up root, for the ingress and the dashboard

They reach the daemon only through its API (swarmlet/client), and import none of its packages.
"""
