"""The JSON gateway: every gRPC method as an HTTP `POST` of JSON.

A request is decoded (`decoder`) and its method called in-process (`unary`, `stream`). The response
is encoded (`encode`) in the format of the presented etcd version (`dialect`). There is no loopback
connection: the gRPC methods are looked up by path.

Source: etcd's use of grpc-gateway; docs/facts/client.md, "JSON gateway".
"""
