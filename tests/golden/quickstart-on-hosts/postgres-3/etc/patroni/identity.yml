# Managed by pgstead: what is changed here is put back.
# Who the member is. With another name or scope, the same data would be another cluster's.
name: "postgres-3"
scope: "shop"
namespace: "/service/"
