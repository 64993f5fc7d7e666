package traffic

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/lint"
)

// WriteYAML writes the generated policies as manifests for kubectl, with
// comments that show the traffic behind each rule. skipped holds the number of
// skipped requests per reason.
func WriteYAML(w io.Writer, policies []GeneratedPolicy, skipped map[string]int) error {
	var b strings.Builder
	b.WriteString("# These policies allow only the observed traffic. Other ALLOW policies add to them. Review them before you apply them.\n")
	if slices.ContainsFunc(policies, func(p GeneratedPolicy) bool {
		return slices.ContainsFunc(p.Rules, GeneratedRule.lacksIdentity)
	}) {
		b.WriteString("# The log has no client identities, so rules without \"from\" allow ALL clients. To log identities, add to accessLogFormat:\n" +
			"# %FILTER_STATE(io.istio.peer_principal:PLAIN)% for waypoints, %DOWNSTREAM_PEER_URI_SAN% for sidecars.\n")
	}
	for _, reason := range keysByCount(skipped) {
		fmt.Fprintf(&b, "# Skipped %s: %s\n", formatRequestCount(skipped[reason]), reason)
	}
	for i := range policies {
		policies[i].writeYAML(&b)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func keysByCount(m map[string]int) []string {
	return slices.SortedFunc(maps.Keys(m), func(a, b string) int { return cmp.Or(m[b]-m[a], strings.Compare(a, b)) })
}

func formatRequestCount(n int) string {
	if n == 1 {
		return "1 request"
	}
	return fmt.Sprintf("%d requests", n)
}

func formatClientCount(n int) string {
	switch n {
	case 0:
		return "unidentified clients"
	case 1:
		return "1 client"
	}
	return fmt.Sprintf("%d clients", n)
}

// maxListedRareRequests is the maximum number of omitted rare requests that are
// listed in a policy's comments.
const maxListedRareRequests = 20

func (p *GeneratedPolicy) writeYAML(b *strings.Builder) {
	if p.WaypointIdentity != "" {
		fmt.Fprintf(b, "---\n# Restricts direct access to the pods of %s, which would bypass the waypoint.\n"+
			"# Ingress gateways, sidecars and metrics scrapers connect directly. They are denied unless listed here.\n",
			p.ProtectedResourceName)
	} else if p.Service.Kind == "Gateway" {
		fmt.Fprintf(b, "---\n# Restricts calls to pod addresses through %s.\n"+
			"# It also applies to every Service of the waypoint: its clients may call them all, and a Service\n"+
			"# without a policy of its own denies all others.\n", p.ProtectedResourceName)
	} else {
		fmt.Fprintf(b, "---\n# Generated from %s to %s.\n", formatRequestCount(p.RequestCount), p.ProtectedResourceName)
	}
	if p.LeavesPodsUnprotected {
		b.WriteString("# The pods stay open to clients that call them directly.\n# " + HowToClosePods + "\n")
	}
	for _, client := range p.GuessedClients {
		fmt.Fprintf(b, "# %s may have called another Service instead: the metrics do not show which route it took.\n", client)
	}
	for _, name := range p.Replaces {
		fmt.Fprintf(b, "# Replaces %s and keeps its restrictions. Delete that policy once this one is enforced.\n", name)
	}
	for _, name := range p.Overlaps {
		fmt.Fprintf(b, "# Keeps the restrictions of %s, which also covers other destinations and still admits its clients.\n", name)
	}
	for i, e := range p.AllowedRareRequests {
		if i == 0 {
			b.WriteString("# These requests are allowed but rare. Check that they are legitimate:\n")
		}
		fmt.Fprintf(b, "#   %s: %s\n", formatRequestCount(e.Count), e)
	}
	for i, e := range p.RareRequestsNotAllowed {
		if i == 0 {
			b.WriteString("# Omitted because they are too rare:\n")
		}
		if i == maxListedRareRequests {
			fmt.Fprintf(b, "#   and %d more\n", len(p.RareRequestsNotAllowed)-i)
			break
		}
		fmt.Fprintf(b, "#   %s: %s\n", formatRequestCount(e.Count), e)
	}
	fmt.Fprintf(b, `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: %s
  namespace: %s
%sspec:
`, yamlScalar(p.Name), yamlScalar(p.Service.Namespace), p.annotationsYAML())
	if p.EnforcedByZtunnel && p.WaypointIdentity == "" {
		b.WriteString("  # The Service has no waypoint and ztunnel cannot inspect HTTP, so these clients may send any request.\n")
	}
	if len(p.Selector) > 0 {
		b.WriteString("  selector:\n    matchLabels:\n")
		for _, name := range slices.Sorted(maps.Keys(p.Selector)) {
			fmt.Fprintf(b, "      %s: %s\n", yamlScalar(name), yamlScalar(p.Selector[name]))
		}
	} else if p.UsesWorkloadSelector {
		fmt.Fprintf(b, "  selector: # the log is from the pods' own proxies, which ignore targetRefs\n"+
			"    matchLabels:\n      app: %s # assumed label; compare it with the Service's selector\n",
			yamlScalar(p.Service.Name))
	} else {
		fmt.Fprintf(b, "  targetRefs:\n  - kind: %s\n    group: %s\n    name: %s\n", p.Service.Kind,
			yamlScalar(p.Service.Group), yamlScalar(p.Service.Name))
	}
	if len(p.Rules) == 0 || (p.KeptRules != nil && len(p.KeptRules) == 0) {
		b.WriteString("  rules: [] # this policy allows nothing\n")
		return
	}
	b.WriteString("  rules:\n")
	for _, rule := range p.KeptRules {
		text, err := yaml.JSONToYAML(rule)
		if err != nil {
			text = rule // JSON is valid YAML
		}
		b.WriteString("  - " + strings.ReplaceAll(strings.TrimSpace(string(text)), "\n", "\n    ") + "\n")
	}
	if p.KeptRules != nil {
		return
	}
	for i, r := range p.Rules {
		if i == 0 && p.WaypointIdentity != "" {
			b.WriteString("  # The waypoint\n")
		} else if r.Scrape {
			b.WriteString("  # The metrics port is open to all clients, because its scraper has no identity.\n" +
				"  # If the application uses that port too, clients can bypass a waypoint's policies.\n")
		} else {
			fmt.Fprintf(b, "  # %s from %s\n", formatRequestCount(r.RequestCount), formatClientCount(len(r.Principals)))
		}
		r.writeYAML(b)
	}
}

// annotationsYAML returns the generated policy's metadata.annotations entries
// as YAML.
//
// If the policy uses notPaths to narrow a wildcard path, one annotation
// disables the lint rule path-bypass. That rule would warn that notPaths can be
// bypassed, but removing notPaths would allow even more requests.
func (p *GeneratedPolicy) annotationsYAML() string {
	var text string
	if p.DryRun {
		text += "    " + istio.DryRun + ": \"true\"\n"
	}
	if len(p.Replaces) > 0 {
		text += "    " + ReplacesAnnotation + ": " + yamlScalar(strings.Join(p.Replaces, ",")) + "\n"
	}
	var rules, reasons []string
	if slices.ContainsFunc(p.Rules, func(r GeneratedRule) bool {
		return slices.ContainsFunc(r.Operations, func(o PolicyRuleOperation) bool { return len(o.NotPaths) > 0 })
	}) {
		rules = append(rules, findingid.PathBypass)
		reasons = append(reasons, "notPaths excludes paths that the log shows only for other clients")
	}
	if p.WaypointIdentity != "" && len(p.Rules) > 1 {
		rules = append(rules, findingid.SelectorBehindWaypoint)
		reasons = append(reasons, "these clients bypass the waypoint")
	}
	if len(rules) > 0 {
		text += fmt.Sprintf("    %s: %s # %s\n", lint.DisableAnnotation, strings.Join(rules, ","),
			strings.Join(reasons, "; "))
	}
	if text == "" {
		return ""
	}
	return "  annotations:\n" + text
}

func (r ObservedRequest) String() string {
	s := r.Method + " " + r.Path
	if r.Path == "" {
		s = "a call"
	} else if r.Method == "" {
		s = "a connection to port " + r.Path
	}
	if r.Client != "" {
		s += " from " + r.Client
	}
	if strings.ContainsFunc(s, func(c rune) bool { return !strconv.IsPrint(c) }) {
		return strconv.Quote(s)
	}
	return s
}

func (r *GeneratedRule) writeYAML(b *strings.Builder) {
	start := "  - "
	if len(r.Principals) > 0 {
		b.WriteString("  - from:\n    - source:\n        principals:\n")
		for _, p := range r.Principals {
			fmt.Fprintf(b, "        - %s\n", yamlScalar(p))
		}
		start = "    "
	}
	if len(r.Operations) == 0 {
		return
	}
	fmt.Fprintf(b, "%sto:\n", start)
	for _, op := range r.Operations {
		if r.Scrape {
			b.WriteString("    - operation:\n")
		} else {
			fmt.Fprintf(b, "    - operation: # %s\n", formatRequestCount(op.ObservedRequestCount))
		}
		if len(op.Methods) > 0 {
			fmt.Fprintf(b, "        methods: [%s]\n", strings.Join(yamlScalars(op.Methods), ", "))
		}
		for _, l := range []struct {
			name   string
			values []string
		}{{"paths", op.Paths}, {"notPaths", op.NotPaths}, {"ports", op.Ports}} {
			if len(l.values) > 0 {
				fmt.Fprintf(b, "        %s:\n", l.name)
				for _, v := range yamlScalars(l.values) {
					fmt.Fprintf(b, "        - %s\n", v)
				}
			}
		}
	}
}

func yamlScalars(all []string) []string {
	out := make([]string, len(all))
	for i, s := range all {
		out[i] = yamlScalar(s)
	}
	return out
}

// yamlScalar formats s as a YAML string. It returns s unchanged if that is
// unambiguous, and quotes it as JSON otherwise.
func yamlScalar(s string) string {
	plain := s != "" && (s[0] == '/' || (s[0] >= 'a' && s[0] <= 'z') || (s[0] >= 'A' && s[0] <= 'Z'))
	for _, c := range s {
		plain = plain &&
			((c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || strings.ContainsRune("/-._~", c))
	}
	switch strings.ToLower(s) {
	case "y", "n", "yes", "no", "on", "off", "true", "false", "null":
		plain = false
	}
	if plain {
		return s
	}
	quoted, err := json.Marshal(s)
	if err != nil {
		return strconv.Quote(s)
	}
	return string(quoted)
}
