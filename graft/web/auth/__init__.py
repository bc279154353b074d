"""Authentication of HTTP requests. Authorization is `graft.transport.methods.may_call`, as for gRPC.

`gate.Gate` wraps the application. It asks an `Access` who the caller is: `local.LocalAccess` for `graft ui`, or
`member.MemberAccess` for a cluster member.
"""
