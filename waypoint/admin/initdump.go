package admin

import (
	"net/http"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"

	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// serveInitDump serves /init_dump, which lists the resources that startup or
// the latest push is still waiting for.
func (s *Server) serveInitDump(w http.ResponseWriter, _ *http.Request) {
	out := &adminv3.UnreadyTargetsDumps{}
	add := func(name string, targets []string) {
		if len(targets) > 0 {
			out.UnreadyTargetsDumps = append(out.UnreadyTargetsDumps,
				&adminv3.UnreadyTargetsDumps_UnreadyTargetsDump{Name: name, TargetNames: targets})
		}
	}
	if err := s.checkReady(); err != nil {
		add("server", []string{err.Error()})
	}
	var clusters, secrets []string
	for _, e := range s.dataSources.XDSClient().Snapshot(xdsclient.TypeCluster).Entries {
		if e.Accepted != nil && s.isClusterWarming(e.Name) {
			clusters = append(clusters, "cluster "+e.Name)
		}
	}
	for _, sec := range s.dataSources.CertificateStore().Secrets() {
		if sec.Warming {
			secrets = append(secrets, "secret "+sec.Name)
		}
	}
	add("cluster manager", clusters)
	add("secrets", secrets)
	writeProtoJSON(w, out)
}
