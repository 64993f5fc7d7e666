package demo

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/plural"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// printBanner writes the startup banner: the Services and policies, the demo's
// addresses, and example requests.
func (d *runningDemo) printBanner(out io.Writer) {
	m := d.mesh.Load()
	from := "the built-in manifests (use -f to load your own)"
	if len(d.opts.ManifestPaths) > 0 {
		from = strings.Join(d.opts.ManifestPaths, ", ") + " (reloaded on changes)"
	}
	fmt.Fprintf(out, "waypoint %s/%s is ready, configured from %s\n\n", m.Waypoint.Namespace, m.Waypoint.Name, from)
	for _, svc := range m.Services {
		fmt.Fprintf(out, "  service  %s.%s  %s", svc.Name, svc.Namespace, svc.VIP)
		for _, p := range svc.Ports {
			fmt.Fprintf(out, " :%d", p.Number)
		}
		fmt.Fprintf(out, "  (%s)\n", plural.Count(len(m.Endpoints(svc)), "pod", "pods"))
	}
	for _, p := range m.Policies {
		fmt.Fprintf(out, "  policy   %s/%s  %s\n", p.Namespace, p.Name, p.Spec.GetAction())
	}
	in := "http://" + d.requestFrontend.addr()
	fmt.Fprintf(out, "\n  listen   %s\n", in)
	if d.opts.ListenAddr == "" && !d.opts.UseFreePorts && d.requestFrontend.addr() != defaultListenAddr {
		fmt.Fprintf(out, "           another program uses the default address, %s\n", defaultListenAddr)
	}
	d.printExamples(out, m, in)
	fmt.Fprintf(out, "  metrics  http://%s/stats/prometheus\n", d.admin.PrometheusAddr())
	fmt.Fprintf(out, "  UI       http://%s   services and live requests\n", d.admin.AdminAddr())
	fmt.Fprintf(out, "  admin    http://%s/config_dump, /clusters, /listeners\n", d.admin.AdminAddr())
	fmt.Fprintf(out, "  live     %s top --admin http://%s\n", cmp.Or(d.opts.Command, "waypoint"), d.admin.AdminAddr())
	fmt.Fprintf(out, "  report   http://%s/census   unsupported configuration\n", d.admin.AdminAddr())
	if d.opts.Zipkin != nil {
		fmt.Fprintf(out, "  traces   sent to %s\n", d.opts.Zipkin.Redacted())
	} else {
		fmt.Fprintf(out, "  traces   http://%s/traces   the spans of the latest requests\n", d.traceCollector.addr())
	}
	if len(m.Policies) > 0 {
		fmt.Fprintf(out, "  verify   %s\n", d.conformanceCommand())
	}
	fmt.Fprintf(out, "  log      %s\n\n", d.logFile)
}

// printExamples writes example curl commands for an allowed request, a denied
// request, a request from another service account and a request to another
// Service. It omits the examples that it cannot find.
func (d *runningDemo) printExamples(out io.Writer, m *manifests.Mesh, in string) {
	service, port, err := findDestination(m, "")
	defaultPod, clientErr := findClientPod(m, "")
	if err != nil || clientErr != nil {
		return // the mesh has no Service or no client
	}
	fmt.Fprintf(out, "           requests go to %s.%s:%d unless you set x-demo-to\n",
		service.Name, service.Namespace, port)
	if service.DeniesWaypoint {
		fmt.Fprintf(out, "           ztunnel denies the waypoint's connections to %s; see the warning below\n",
			service.Name)
		return
	}
	if len(m.PluginsFor(service)) > 0 {
		fmt.Fprintln(out, "           these examples consider policies, but not extensions")
	}
	finder := &exampleRequestFinder{mesh: m, service: service, port: port}
	allowed := finder.findRequest(defaultPod, true)
	for _, other := range podsWithClientsFirst(m) {
		if allowed == nil && other != defaultPod {
			allowed = finder.findRequest(other, true)
		}
	}
	line := func(label string, e *exampleRequest) {
		if e != nil {
			fmt.Fprintf(out, "           %-32s%s\n", label, e.curlCommand(in))
		}
	}
	if allowed == nil {
		fmt.Fprintf(out, "           found no request to %s that the policies allow\n", service.Name)
	}
	line("allowed", allowed)
	line("denied", finder.findRequest(defaultPod, false))
	if allowed == nil {
		return
	}
	for _, other := range podsWithClientsFirst(m) {
		if e := finder.findRequest(other, true); e != nil && other.ServiceAccount != allowed.client.ServiceAccount {
			e.hasClientIdentityHeader = true
			line("as another service account", e)
			break
		}
	}
	for _, other := range m.Services {
		if other == service || len(other.Ports) == 0 || len(m.Endpoints(other)) == 0 || other.DeniesWaypoint {
			continue
		}
		to := &exampleRequestFinder{mesh: m, service: other, port: other.Ports[0].Number}
		to.name = other.Name + "." + other.Namespace
		if e := to.findRequest(defaultPod, true); e != nil {
			e.service = to.name
			line("to another service", e)
			break
		}
	}
}

// podsWithClientsFirst returns all pods of the mesh m. Pods that are not an
// endpoint of any Service, and are thus pure clients, are listed first.
func podsWithClientsFirst(m *manifests.Mesh) []*manifests.Pod {
	serves := map[*manifests.Pod]bool{}
	for _, s := range m.Services {
		for _, p := range m.Endpoints(s) {
			serves[p] = true
		}
	}
	var clients, servers []*manifests.Pod
	for _, p := range m.Pods {
		if serves[p] {
			servers = append(servers, p)
		} else {
			clients = append(clients, p)
		}
	}
	return append(clients, servers...)
}
