package admin

import (
	"fmt"
	"net/http"
	"strings"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
)

// serveListeners serves /listeners as name::address lines, or with ?format=json
// as an envoy.admin.v3.Listeners message. In addition to the xDS listeners it
// lists the health and metrics ports, which are static listeners in Envoy.
func (s *Server) serveListeners(w http.ResponseWriter, r *http.Request) {
	var lines strings.Builder
	out := &adminv3.Listeners{}
	add := func(name string, addresses ...fmt.Stringer) {
		status := &adminv3.ListenerStatus{Name: name}
		for i, a := range addresses {
			fmt.Fprintf(&lines, "%s::%s\n", name, a)
			if i == 0 {
				status.LocalAddress = parseAddress(a.String())
			} else {
				status.AdditionalLocalAddresses = append(status.AdditionalLocalAddresses, parseAddress(a.String()))
			}
		}
		out.ListenerStatuses = append(out.ListenerStatuses, status)
	}
	for _, p := range []*portServer{&s.healthPort, &s.prometheusPort} {
		if p.listener != nil {
			add(p.name, p.addr())
		}
	}
	for _, l := range s.dataSources.CompiledConfig().Listeners {
		var addresses []fmt.Stringer
		for _, a := range l.Addresses {
			addresses = append(addresses, a)
		}
		add(l.Name, addresses...)
	}
	if r.URL.Query().Get("format") == "json" {
		writeProtoJSON(w, out)
		return
	}
	writeResponse(w, http.StatusOK, contentTypeText, lines.String())
}
