package traffic

import (
	"regexp"
	"strings"
)

// pair is a field of ztunnel's log, or of logfmt: name=value, or name="value".
var logfmtPairPattern = regexp.MustCompile(`([A-Za-z][A-Za-z0-9_.-]*)=(?:"((?:[^"\\]|\\.)*)"|(\S*))`)

// ztunnelLine reads a line of ztunnel's access log.
func parseZtunnelLine(text string) (field func(string) string, ok bool) {
	_, rest, ok := strings.Cut(text, "connection complete")
	if !ok || !strings.Contains(rest, "src.addr=") {
		return nil, false
	}
	values := parseLogfmt(rest)
	return func(name string) string { s, _ := values[name].(string); return s }, true
}

// ztunnelObject finds an entry of ztunnel's log as JSON, wherever a collector has put it; nil if there is none. Stores make objects of names with dots, or write
// them with _.
func findZtunnelObject(v map[string]any, depth int) func(string) string {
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
			if field := findZtunnelObject(inner, depth+1); field != nil {
				return field
			}
		}
	}
	return nil
}

func parseLogfmt(text string) map[string]any {
	values := map[string]any{}
	for _, m := range logfmtPairPattern.FindAllStringSubmatch(text, -1) {
		values[m[1]] = m[2] + m[3]
	}
	return values
}

// connection is one that a ztunnel has logged. Both nodes' ztunnels log it, the client's as "outbound": it counts where policy was asked, at the server's.
func (r *Reader) readZtunnelConnection(field func(string) string, each func(*Entry)) int {
	switch field("direction") {
	case "inbound":
	case "outbound":
		r.countProxyLogLine()
		return 1
	default:
		return 0
	}
	e := Entry{
		loggedAtPods: true, protocolUnknown: true, WasDenied: strings.Contains(field("error"), "policy rejection"),
	}
	e.setField(fieldIdentity, field("src.identity"))
	e.setField(fieldDirectRemoteAddr, field("src.addr"))
	to := field("dst.hbone_addr")
	if to == "" {
		to = field("dst.addr")
	}
	e.setField(fieldLocalAddr, to)
	if service := field("dst.service"); service != "-" {
		e.Service = strings.ToLower(service)
	}
	if !e.finalize() {
		return 0
	}
	return r.emitEntry(&e, each)
}
