// Package generated compares the offline tools with istiod on generated meshes.
//
// [Generate] builds a small mesh from a seed, and [Requests] builds requests for
// it. [Run] gives the mesh to an in-process istiod, and [Cluster.Send] reports
// what happens to a request:
//
//   - A waypoint is the real proxy, configured by that istiod over ADS.
//   - A ztunnel is an interpreter of the addresses and policies that istiod
//     generates for it.
//   - A sidecar or gateway is an interpreter of its listeners, routes, clusters
//     and endpoints.
//
// This reference shares no code with the packages under authz/x/model. The
// tests run "waypoint authz" on the same manifests, and [Shrink] reduces a mesh
// on which the two disagree.
//
// The tests of the guides use the same reference on one fixed mesh. They follow a
// guide, and then try every way into its Services and pods.
//
// By default, the tests check a few meshes. MESHES sets their number, and SEED
// the first seed:
//
//	MESHES=1000 go test ./policy/generated -timeout 2h -v
package generated
