// Package rollout implements the commands that check or change the waypoints of a
// cluster: status, apply, canary, delete and switch. The manual's page on rollout
// checks has the steps for users, and the limits of the checks.
//
// # How a command moves traffic
//
// The commands apply, canary and delete have the same stages:
//
//  1. Read. [ReadNamespace] returns a [Snapshot]. It records what it could not
//     read, so that each check can fail or say that it did not run.
//  2. Plan. [Apply], [PlanCanaryTrafficShift] or [DeleteSteps] returns kubectl
//     steps, which users can review or run themselves. Policies get their new
//     target before any traffic moves. Each edit also carries its merge patch.
//  3. Check. [Snapshot.Effects] applies those patches to a copy of the objects.
//     Wherever the steps wait, and at their end, it compares that state's decisions
//     with today's (effects.go). A new denial must be the plan's purpose
//     (repairs.go), and nothing may be allowed beyond the baseline (baseline.go).
//     The last state must also keep the old waypoint's settings (losses.go) and
//     held requests (held_pods.go), and pass status (predicted_status.go). Anything
//     else is unsafe, and needs --force. So is an edit whose undoing by the next sync
//     would open access (next_sync.go), even an earlier one (uncommitted_edits.go).
//     A fix for an object that a tool deploys edits its manifest (manifest_edits.go).
//  4. Run and verify. [Snapshot.Run] runs the steps and watches the new waypoint. It
//     restores the labels if requests fail because of the move (verify.go), and stops
//     if a reconciler undoes an edit (undone_edits.go).
//
// For a repository, [Snapshot.NextCommit] takes the place of the last two stages. It makes
// the same comparison, and cuts the steps into commits wherever they wait (next_commit.go).
//
// A [Switch] changes only a waypoint's image, so it has no decisions to compare.
// [Switch.Run] samples the old pods, edits the Gateway, and samples the new pods. It
// restores the image if they crash, fail status, or fail more requests. Package
// [trafficdiff] has the rules for the requests.
//
// [Status] changes nothing. It checks the Gateway, its replicas, the labels and the
// policies. To tell a harmful state from an odd one, it looks for a request that the
// cluster allows and a corrected copy denies.
//
// # Terms
//
//   - A state is a set of Kubernetes objects, today or after some steps. A model is
//     a state as "waypoint authz" evaluates it: a [manifest.Set].
//   - A destination is what a client calls: a Service, a ServiceEntry, or the pod IPs
//     of a workload. A move changes its waypoint.
//   - A Service with a canary splits its traffic between that and its primary
//     waypoint. A model has only one of the two, so there is one for each side.
//   - The fallback is the waypoint that gets the traffic that has not moved, and to
//     which a rollback returns. A handover configures both before the traffic moves,
//     which takes a restart if a route has a backend that stays (route_backends.go).
//   - The members of a service account are its pods and their Services. A stray is a
//     member that does not use the account's waypoint, and a repair is the command
//     that moves it there. Siblings are Services that select the same pods.
//   - The baseline of a destination that no client can reach, because its pods admit
//     only a waypoint that it does not use, is today's state without that accident.
//   - A pitfall is a reason why a policy may not work as written: an [istio.Pitfall].
//   - A hold is a pod's last valid configuration, which it keeps after a mistake.
//   - A sample is the traffic of some replicas during one or more rounds of --verify.
//
// The remaining sections have the rules of thumb. The manual omits them, because a
// command that applies one prints its reason and its fix.
//
// # Rules for holds
//
// A hold stops a restart or a move (held_pods.go), with these exceptions:
//   - The pod is not ready, or no client can connect to it.
//   - The plan undoes a stuck rollout by returning to the image that the pod runs.
//   - The plan is "switch --revert", and the pod already fails closed.
//   - The Service that moves is not the held one. A hold for a DestinationRule of a
//     host outside the waypoint stops every move, because any route may lead there.
//
// For apply, canary and delete, an Envoy that has rejected a listener counts as a hold.
//
// # Rules for a plan
//
//   - A plan may leave a waypoint unused, although status rejects that.
//   - A plan is unsafe if it restores a RequestAuthentication that allows more, or
//     if a server that the waypoint calls admits only the old waypoint.
//   - A plan is unsafe if a manifest lacks the new waypoint's principal, or if a
//     Service's manifest names the waypoint that the plan deletes.
//   - A deletion is unsafe if the users of a shared waypoint cannot be found, or if
//     the Secrets of a Helm 3 release cannot be read.
//   - When a plan reconnects a Service that no client can reach, a DENY rule for
//     its pods still counts as a denial to preserve, unless the rule only
//     excludes clients, as with notPrincipals.
//   - Reconnecting a Service is also unsafe if a sibling has a policy that it
//     lacks, because clients could use the Service to avoid that policy.
//
// Planning fails, even with --force, in these cases (retarget_policies.go):
//   - A policy already has Istio's maximum of 16 targetRefs.
//   - A NetworkPolicy selects the old waypoint, and none selects the new one.
//   - The Service's labels name a waypoint in another namespace.
//   - The user may not list extensions or NetworkPolicies, or may not patch what
//     targets the old Gateway.
//
// # Rules for manifests
//
// What a command can see of a manifest depends on the tool (deployed_manifests.go):
//   - For "kubectl apply" and Argo CD, it reads the annotation
//     kubectl.kubernetes.io/last-applied-configuration.
//   - For Helm, it reads the latest revision in the release's Secrets, so a change by
//     a mutating webhook counts as an edit. If the user may not list Secrets, a Helm 3
//     release is not checked, and a Helm 4 release is treated like server-side apply.
//   - For server-side apply and Flux, it reads the owners of each field. Any edit of
//     targetRefs or rules in the cluster counts, until the next deployment.
//
// A command never repeats an edit that a reconciler has undone. It names the commits to
// make instead. If the edit was in a policy, an extension or a Gateway, apply and canary
// first move the Services back (undone_edits.go).
//
// # Rules for commits
//
// The manual has the four usual commits. They vary as follows (commit_contents.go):
//   - If the Service has no waypoint yet, or Istio is older than 1.31, one commit of
//     the label replaces those of the canary.
//   - With --for all, the labels of the pod templates are in the second commit.
//   - If a waypoint that is in use gains a traffic type, the first commit records the
//     present label of the Services or pod templates that will follow.
//   - A Service that inherits a canary from its Namespace gets no label in the first
//     commit, because it would lose that canary.
//   - If a route's backend stays behind, a further commit precedes the third. It
//     restarts the waypoint with the annotation gowaypoint.io/restarted-for.
//
// # Rules for the traffic after a move
//
// The first rule that matches a failure at the new waypoint applies (verify.go):
//
//  1. The move is kept, but not verified, if the old waypoint had failures with the
//     same cause, and their share grew by at most 25 percentage points. Only
//     gowaypoint reports causes. This rule does not apply to no_service.
//  2. The move is undone if any request fails with endpoint_denied.
//  3. It is undone if a tenth of a Service's requests fail with another cause that
//     depends on the waypoint's identity, network access or configuration.
//  4. At a Service's first waypoint, it is also undone if a tenth of the requests
//     fail with a protocol error, such as the use of HTTP/1.0.
//
// The application's own errors do not count. A move is verified only if every moved
// Service has responded.
//
// # Rule for the denials that a setting would lift
//
// One such denial returns to Envoy the traffic that a switch or a move has just taken from
// it (liftable_denials.go). It undoes nothing else, and status only warns about it. The
// watch takes at least eight samples if that Envoy has a policy with a path template or a
// test of the forwarded address.
//
// # Rules for the warnings of status
//
// Status warns about a destination whose pods would deny an unknown client, if the
// waypoint lets that client through (status_open_destinations.go). Dry runs aside, these
// policies at the waypoint end the warning:
//   - Any ALLOW policy for the destination, because it states who is meant to get in.
//     If one has no rules, the destination is meant to be closed, so it is still tested.
//   - DENY policies that deny the client on every port, including TCP ports.
//   - A CUSTOM policy, for the ports on which it sends the request to its provider.
//
// A stray fails status only if it harms a client. It is just a warning in these cases,
// because it may have been left out on purpose (status_account.go):
//   - It is a workload with neither ports nor a Service.
//   - It is a headless Service that apply left out, and an ordinary Service has the
//     same selector.
//   - The Gateway lacks the annotation gowaypoint.io/service-accounts, which records
//     its accounts. Repeating apply adds it, and restarts the waypoint.
//
// No command repairs a policy that targets only a deleted Gateway. The user must correct
// its targetRefs.
//
// A Service that reaches a sibling's pod port without that sibling's policy is only a
// warning too (status_siblings.go).
package rollout
