package traffic

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// logfmtPairPattern matches a field in logfmt or in ztunnel's log, written as
// name=value or name="value".
var logfmtPairPattern = lazyregexp.New(`([A-Za-z][A-Za-z0-9_.-]*)=(?:"((?:[^"\\]|\\.)*)"|(\S*))`)

// parseZtunnelLine parses a line of ztunnel's access log and returns a function
// that looks up its fields by name.
func parseZtunnelLine(text string) (field func(string) string, ok bool) {
	_, rest, ok := strings.Cut(text, "connection complete")
	if !ok || !strings.Contains(rest, "src.addr=") {
		return nil, false
	}
	values := parseLogfmt(rest)
	return func(name string) string {
		s, _ := values[name].(string)
		return s
	}, true
}

// findZtunnelEntry finds a ztunnel log entry in the JSON object v, in which a
// collector may have nested it. It returns a function that looks up the entry's
// fields by name, or nil if there is no entry. Log stores may convert dotted
// names to nested objects, or replace the dots with underscores.
func findZtunnelEntry(v map[string]any, depth int) func(string) string {
	if _, ok := v["direction"]; ok {
		field := func(name string) string {
			first, rest, _ := strings.Cut(name, ".")
			inner, _ := v[first].(map[string]any)
			for _, value := range []any{v[name], v[first+"_"+rest], inner[rest]} {
				if text, ok := value.(string); ok {
					return text
				}
			}
			return ""
		}
		if field("src.addr") != "" {
			return field
		}
	}
	for _, value := range v {
		if inner, ok := value.(map[string]any); ok && depth < 3 {
			if field := findZtunnelEntry(inner, depth+1); field != nil {
				return field
			}
		}
	}
	return nil
}

func parseLogfmt(text string) map[string]any {
	values := map[string]any{}
	for _, m := range logfmtPairPattern().FindAllStringSubmatch(text, -1) {
		values[m[1]] = m[2] + m[3]
	}
	return values
}

// readZtunnelConnection calls onEntry for a connection that ztunnel logged. The
// ztunnels on both nodes log every connection. Only the server's "inbound" line
// is used, because policies are evaluated there.
func (r *LogReader) readZtunnelConnection(field func(string) string, onEntry func(*LogEntry)) int {
	switch field("direction") {
	case "inbound":
	case "outbound":
		r.countProxyLogLine()
		return 1
	default:
		return 0
	}
	e := LogEntry{
		atDestination:   true,
		protocolUnknown: true,
		WasDenied:       strings.Contains(field("error"), "policy rejection"),
	}
	e.setField(fieldIdentity, field("src.identity"))
	e.setField(fieldDirectRemoteAddr, field("src.addr"))
	to := field("dst.hbone_addr")
	if to == "" {
		to = field("dst.addr")
	}
	e.setField(fieldLocalAddr, to)
	if service := field("dst.service"); service != "-" {
		e.ServiceHost = strings.ToLower(service)
	}
	e.sourceWorkload = field("src.namespace") + "/" + field("src.workload")
	if pod, namespace := field("dst.workload"), field("dst.namespace"); pod != "" && namespace != "" {
		e.destinationWorkload = istio.Object{Kind: "Workload", Namespace: namespace, Name: pod}
	}
	if !e.finish() {
		return 0
	}
	return r.emitEntry(&e, onEntry)
}
