// Package zipkin runs a real Zipkin server, like one deployed with a mesh, that
// stores its spans in memory.
//
//	server, err := zipkin.Start(ctx) // installs Zipkin on first use; see FindOrDownloadServerJar
//	defer server.Stop()
//	http.Get(server.URL + "/api/v2/services")
package zipkin
