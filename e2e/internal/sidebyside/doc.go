// Package beside runs our waypoint and a real Envoy side by side, on the same configuration, with a destination pod of each one's
// own, for tests that ask both the same and compare.
//
//	lab := beside.Start(t, beside.Options{…})   // both proxies, concurrently
//	lab.Each(func(s *beside.Side) { … })         // s.HTTP, s.Tunnel: a client; s.Backend: the pod
//
// The configuration is that of package bench/mesh, which istiod made, changed by Options.Edit. Each side has a network of its own:
// client .1, pod .2, proxy .3. The names of the two networks have the same length, so that byte counts do not differ, and
// [Side.Neutral] replaces them.
//
// The client is package peer, the pod golang.org/x/net/http2: nothing of what is tested is on either side of the proxies.
package sidebyside
