// Package policydiff compares two revisions of a mesh's manifests by the decisions of
// their policies. It implements "waypoint authz diff".
//
// # Stages
//
// The caller loads the old and the new input. [Diff] pairs their variants, such as
// Kustomize overlays, and takes each pair through these stages:
//
//  1. Prepare the two revisions, and find the policies that differ (edit.go).
//  2. List the destinations, with one task for each of their protocols (destinations.go).
//  3. Compare each destination (differences.go). [Compare] does this for one.
//     If nothing changes, compare the policies alone too (policies_alone.go).
//  4. Find the edits that those comparisons do not cover (uncompared.go).
//  5. Report variants with the same changes together (variants.go).
//
// # How a result is proved
//
// Stage 2 finds the proxies that each kind of client may pass on its way to a destination,
// in both revisions. A task whose proxies, routes and policies are the same in both needs
// no search, and tasks with equal fingerprints share one. For the others, the solver looks
// for a request that one revision allows and the other does not (prove.go), and the
// evaluator, which the proxy also uses, must confirm each example. The solver models Envoy, so
// the paths and hosts in edited rules are tried on gowaypoint too (named_readings.go). Stage 4
// reports what else may differ there: a lifted restriction on paths or hosts
// (lifted_restrictions.go), a return to Envoy, and gowaypoint's settings (proxy_changes.go).
// The result is:
//
//   - [Sampled] if the evaluator did not confirm an example, the path normalization
//     changes, or the solver gave up. The solver's model is then too coarse, so generated
//     requests are tried too, unless it ran out of steps (sampler.go).
//   - Otherwise [Incomplete] if stage 4 found an edit in any variant, even one that the
//     user has accepted.
//   - Otherwise [Proved]: under the assumptions of package solver, the report misses no
//     edit that changes the decision for a request to the same name and port. If it is
//     capped, it still omits some combinations of an edited rule with others.
//
// # Missing objects
//
// Files may lack objects that another team manages. Unless the input comes from a cluster,
// three rules keep such a gap from hiding a change.
//
// A proxy that has a rule about tokens, but no RequestAuthentication, is assumed to verify
// them. Nothing is assumed for a destination whose JWT rules are edited, or if the
// assumption would hide a change (assumed_tokens.go).
//
// If the input does not say which waypoint a Service uses, the comparison also tries those
// that the pods' ALLOW policies list in principals or serviceAccounts. The commands check
// and explain try them only if the Namespace is missing and a policy targets the Service.
// The report therefore warns when they may need --waypoint to reproduce a change.
//
// If stage 3 finds no change, it is repeated with only the policies and the ports of the
// Services (policies_alone.go). A request that this comparison newly allows at a waypoint
// always counts, because the waypoint may serve Services that are not in the input. One that
// it newly denies there is ignored if all of these are true:
//
//   - The input has the Gateway, and the labels of the Services that use it.
//   - No policy of their pods denies the waypoint.
//   - The client does not bypass the waypoint.
//
// A default deny, or another port in a DENY rule, thus needs no review.
//
// # Edits to other resources
//
// A policy can depend on its provider, the trusted hops, the trust domains, the certificate
// authorities, the root namespace, the discovery selectors, and its gateway's class or TLS
// mode. A change of such a setting is an uncompared edit (setting_dependencies.go). So are:
//
//   - Turning off httpsRedirect on a plain HTTP server of a gateway that has a policy. A new
//     server that only redirects is just named.
//   - A change of GOWAYPOINT_TRUSTED_GATEWAYS, if a rule tests forwarded addresses or a
//     gateway's headers, and the waypoint does not run Envoy.
//   - A change of a Service's entry in GOWAYPOINT_KEEP_ESCAPED_SLASHES, if a rule tests
//     paths, and the waypoint does not run Envoy.
//   - A return to Envoy, through a waypoint's image or a Service's label, if a rule tests
//     paths, hosts or forwarded addresses. Without such a rule, it is just named.
//
// The search for detours assumes that a rewrite with a regular expression can produce any
// path, and that a gRPC, TCP, TLS or delegating route matches any request. A deleted
// ServiceEntry is still compared, because its hosts may stay reachable.
//
// An edit lifts a restriction in these cases:
//
//   - A DENY or CUSTOM rule on paths or hosts matches fewer requests on the Service's ports.
//   - An ALLOW rule loses a value of notPaths or notHosts.
//   - A new ALLOW of a suffix lacks a value that another rule has in notPaths.
//
// A value that a remaining DENY rule covers does not count. The edit is uncompared if the
// report has no change for the value, although the rule's clients may send some other request.
//
// # Single requests
//
// An [EditFinder] says whether an edit can concern one request of a log. It shares the
// table of settings with stage 4, and implements "waypoint authz replay --before". That
// command reports that a request may change in these cases:
//
//   - The request is undecided in both revisions, or goes to a provider, and an added or
//     removed rule can match its method and path.
//   - Such a request passes a proxy that gets other trust domains, another value for one of
//     gowaypoint's settings, or another implementation.
//   - The request is not denied, and a RequestAuthentication of its proxies changes.
//   - It reaches a pod without a logged identity, and a PeerAuthentication starts to require
//     mutual TLS there.
//   - A policy can match it, and depends on a changed setting, such as a provider's address.
//   - A policy on paths can match it, and the mesh normalizes paths less than before. The
//     log has only the normalized path.
//   - It reaches an edited object that is not evaluated, such as a plugin or an EnvoyFilter.
//   - The edit would change it at the ztunnel of another patch release of Istio.
//
// # Terms
//
//   - A revision is the manifests from before or after the edit, and a side selects one.
//   - A destination is what a client calls: a Service, a ServiceEntry, a Gateway, or the
//     addresses of a workload's pods. The flag --for and the report call it a target.
//   - A task is the comparison of one protocol of one destination. It is secondary if its
//     changes mostly repeat those of others, which it then omits.
//   - A fingerprint describes the proxies, routes and policies that decide some requests.
//   - A case is one sequence of proxies that a request may pass. There are several if
//     routes branch, or if the input leaves a fact open, such as the pods' data plane mode.
//   - An outcome is a decision with its reason. A change is a group of requests that have
//     the same old and the same new outcome. A difference holds the changes of a task.
//   - A masked change appears only if the input is reduced to its policies. It may be real
//     if the input lacks an object.
//   - A bypass is a request that a route starts to send past its backend's policies.
//   - An uncompared edit may change a decision without the comparison showing it. Its ID,
//     such as edit:0123456789abcdef0123, lets the user accept it.
//   - A setting is a value that configures Istio or a proxy, such as a field of MeshConfig.
//   - An access path is how some requests reach a backend: through a port of a Service, or
//     through a route. A detour is a new access path that leads around a denial. Its
//     requests have another name, port or path, so it is an uncompared edit.
//
// The API of this package may change in any release.
package policydiff
