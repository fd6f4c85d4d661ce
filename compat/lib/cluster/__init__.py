"""Brokers and clusters of Ottla and Apache Kafka.

broker.py         one process: its files, and how it is formatted, started, stopped and killed
base.py           Node and Cluster: roles, listeners, the quorum, and the start of all nodes
inter_node.py     TLS, SASL and ACLs between the nodes
mixed.py          a cluster that grows node by node, each of either kind
production.py     a cluster whose nodes have their own host names, optionally behind proxies
proxy.py          those proxies
requests.py       the requests with which scenarios operate that cluster
node_requests.py  the requests to one of its nodes, and the files of its replicas

Special needs are subclasses next to their users: network namespaces in compat/system/chaos, one JVM
for all nodes in compat/comparisons/differential, and measurements in benches/lib.
"""
