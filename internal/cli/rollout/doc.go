// Package rollout puts a waypoint in front of one service account's workloads, moves a share of their traffic to another waypoint, says whether traffic
// really goes through it, and takes it away again.
//
//	steps, err := rollout.Apply(found, rollout.Options{Namespace: "shop", Account: "cart", Image: "registry.example/gowaypoint/waypoint:0.1.0"})
//	for _, s := range steps {
//		fmt.Println(s.Line(kubectl.Default))
//	}
//
// Everything is a step that kubectl does, so that people can read it, and do it themselves.
package rollout
