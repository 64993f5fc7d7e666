// Package rollout changes the image of a waypoint (see [Switch]). It also deploys
// a waypoint for the workloads of one service account, shifts a percentage of
// their traffic to it, checks that it works, and removes it.
//
//	state, err := rollout.ReadNamespace(ctx, kubectl.DefaultCommand, installation.Options{Namespace: "shop"})
//	steps, notes, err := rollout.Apply(state, rollout.DedicatedWaypointOptions{
//		ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100,
//		Image: "registry.example/gowaypoint/waypoint:0.1.0",
//	})
//	for _, s := range steps {
//		fmt.Println(s.ShellCommand(kubectl.DefaultCommand))
//	}
//
// [Snapshot.Effects] predicts how the steps change decisions, and
// [Snapshot.Run] runs them and verifies the result.
//
// Every change is planned as a list of kubectl steps, so that users can review
// the steps or run them manually.
package rollout
