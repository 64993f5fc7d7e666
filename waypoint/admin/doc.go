// Package admin serves the ports that everything around the proxy talks to, with net/http:
//
//	15000  loopback  Envoy's admin interface: istioctl, Kiali, bug-report, people
//	15020  all       pilot-agent's status port: merged metrics, readiness, quit and drain from localhost, profiles
//	15021  all       /healthz/ready for the kubelet
//	15090  all       /stats/prometheus, the proxy's own metrics
//
// Paths, parameters, status codes and the shape of the answers are those of Envoy and of Istio's agent as far as a tool reads
// them. What is shown is what is: sources are asked at each request ([Sources]), nothing is kept here.
//
// # Promises
//
//   - /config_dump has every section at each call, and shows xDS resources as they were received: unknown extensions do not
//     break it, inline routes appear as static routes. Secrets are redacted: fields that the protos mark as sensitive, and
//     whatever is inside of a type that this program does not know (size and digest are shown instead of bytes).
//   - What changes something needs POST. Developers forward the ports to their localhost, and there is no authentication; so port 15000, and
//     what does or tells more than probes and scrapers need on 15020, answers only to localhost and loopback addresses (Host), and to no
//     page of another site (Origin). Envoy answers all.
//   - The admin port refuses to be bound to anything but loopback.
//   - No handler blocks the data path: sources hand out snapshots.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package admin
