// Package admin serves the proxy's management ports with net/http:
//
//	15000  loopback  Envoy's admin interface, for istioctl, Kiali, bug-report and operators
//	15020  all       pilot-agent's status port: merged metrics and readiness; quit, drain and profiles from localhost
//	15021  all       /healthz/ready, for the kubelet
//	15090  all       /stats/prometheus, the proxy's own metrics
//
// Paths, parameters, status codes and response formats match those of Envoy and
// Istio's agent wherever a tool depends on them. The handlers cache nothing;
// they query their [DataSources] for each request.
//
// # Guarantees
//
//   - /config_dump always contains every section, and shows xDS resources as
//     they were received. Unknown extensions do not break it, and inline routes
//     appear as static routes.
//   - /config_dump redacts secrets: the fields that the protos mark as
//     sensitive, and the content of unknown types, for which it shows the size
//     and digest.
//   - Endpoints that change state require POST.
//   - The ports have no authentication, and developers forward them to
//     localhost. Port 15000 therefore requires a localhost or loopback Host
//     header and rejects cross-origin requests. So does every endpoint on 15020
//     that probes and scrapers do not need. Envoy has no such checks.
//   - The admin port can be bound only to a loopback address.
//   - No handler blocks the data path, because the sources return snapshots.
package admin
