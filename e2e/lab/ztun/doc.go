// Package ztun is the lab's substitute for ztunnel. It implements just enough
// of the node proxy to send traffic through a waypoint and to receive the
// traffic that the waypoint forwards.
//
//   - [CA.FetchIdentity] gets a workload certificate from istiod as any proxy
//     does, by sending a CSR and a service account token to
//     IstioCertificateService.
//   - [Server] is the destination side. It terminates HBONE (HTTP/2 CONNECT
//     over TLS 1.3 with the workload's certificate) for one pod and connects to
//     the application if the workload's L4 policies allow the client. [Inbound]
//     does the same for clients outside the mesh.
//   - [Pool] is the source side. It opens tunnels through a waypoint or
//     directly to a pod, reuses the connection, and switches to a new one when
//     the peer sends GOAWAY.
//   - [Outbound] is the source side for programs that are unaware of the mesh.
//     It accepts their redirected connections (see [CaptureTraffic]) and routes
//     each one according to a [MeshConfigStore], which istiod populates.
//
// The package is for tests and favors readability. It uses [hbonepeer.Conn] on
// the wire, which is as strict as a real ztunnel. It reaches other networks
// with a tunnel inside a tunnel. Each instance acts for only one workload.
package ztun
