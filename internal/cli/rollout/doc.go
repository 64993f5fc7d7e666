// Package rollout implements the commands that check or change the waypoints of a
// cluster: status, apply, canary, delete and switch. The manual's page on rollout
// checks has their rules for users.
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
// restores the image if they crash, fail status, or fail more requests.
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
//     A flow is the part of it that goes to one Service, from one client or from all.
//     A tally has the counters of a flow, and a finding says whether it got worse. A
//     doubt makes the result "not verified", but undoes nothing.
//
// # Details of the checks
//
// These rules are not in the manual:
//   - A plan may leave a waypoint unused, although status rejects that.
//   - When a plan reconnects a Service that no client can reach, a DENY rule for
//     its pods still counts as a denial to preserve, unless the rule only
//     excludes clients, as with notPrincipals.
//   - The annotation gowaypoint.io/service-accounts records a Gateway's accounts.
//     Adding it to an existing Gateway restarts the waypoint.
//   - A pod's held requests do not stop a restart if the pod is not ready, or if
//     no client can connect to it.
//   - After a switch, denied requests that no client sent again are listed as not
//     checked, even if the result is verified.
package rollout
