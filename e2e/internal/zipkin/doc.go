// Package zipkin runs a real Zipkin server, as people put it beside a mesh, with its spans in memory.
//
//	server, err := zipkin.Start(ctx) // the first time of all it installs what it needs, see [Jar]
//	defer server.Stop()
//	http.Get(server.URL + "/api/v2/services")
package zipkin
