package preflight

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// ServiceCounts returns the numbers of services that would be unchanged, would
// differ, and would fail closed. A finding that applies to all services counts
// for each of them.
func (r *Result) ServiceCounts() (same, differ, failClosed int) {
	var all ServiceCompatibility
	for _, s := range r.Services {
		if s.Host == "" {
			all = s
		}
	}
	for _, s := range r.Services {
		switch findings := slices.Concat(s.Findings, all.Findings); {
		case s.Host == "":
		case len(findings) == 0:
			same++
		case findings[0].FailsClosed || len(all.Findings) > 0 && all.Findings[0].FailsClosed:
			failClosed++
		default:
			differ++
		}
	}
	return same, differ, failClosed
}

// Text returns the result in human-readable form. Control characters in names
// and values from the configuration are replaced with spaces.
func (r *Result) Text() string {
	var b strings.Builder
	printed := map[string]bool{}
	for i, s := range r.Services {
		text := formatFindings(s.Findings)
		if text == "" || printed[text] {
			continue
		}
		printed[text] = true
		var hosts []string
		for _, o := range r.Services[i:] {
			if formatFindings(o.Findings) == text {
				hosts = append(hosts, stripControlChars(cmp.Or(o.Host, "all services")))
			}
		}
		if n := len(hosts); n > maxHostsShown {
			hosts = append(hosts[:maxHostsShown], fmt.Sprintf("and %d more", n-maxHostsShown))
		}
		fmt.Fprintf(&b, "%s\n%s\n", strings.Join(hosts, ", "), text)
	}
	for _, m := range r.HarmlessDifferencesFromEnvoy {
		fmt.Fprintf(&b, "note: %s (%s", stripControlChars(m.Description), stripControlChars(m.ExampleConfigName))
		if m.OccurrenceCount > 1 {
			fmt.Fprintf(&b, ", and %d more", m.OccurrenceCount-1)
		}
		b.WriteString(")\n")
	}
	same, differ, failClosed := r.ServiceCounts()
	fmt.Fprintf(&b, "services: %d in total, %d unchanged, %d with differences, %d failing closed\n",
		same+differ+failClosed, same, differ, failClosed)
	return b.String()
}

// maxHostsShown is the maximum number of service host names that are printed
// for a group of services with the same findings. The remaining services are
// only counted.
const maxHostsShown = 3

func formatFindings(list []IncompatibleSetting) string {
	var b strings.Builder
	for _, f := range list {
		effect, action := "differs", "none, unless you rely on this setting"
		if f.FailsClosed {
			effect, action = "fails closed", "remove the setting, or keep this waypoint on Envoy"
		}
		fmt.Fprintf(&b, "  %s: %s: %s\n", effect, stripControlChars(f.Setting), stripControlChars(f.ImpactDescription))
		if len(f.SourceKubeObjects) > 0 {
			fmt.Fprintf(&b, "    configured by: %s\n", stripControlChars(strings.Join(f.SourceKubeObjects, ", ")))
		}
		fmt.Fprintf(&b, "    action: %s\n", action)
	}
	return b.String()
}

// stripControlChars replaces control, line-separator and bidirectional
// formatting characters in s with spaces, so that s prints on one line.
func stripControlChars(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r >= 0x7f && r < 0xa0 || r == '\u2028' || r == '\u2029' || r >= 0x202a && r <= 0x202e ||
			r >= 0x2066 && r <= 0x2069 {
			return ' '
		}
		return r
	}, s)
}
