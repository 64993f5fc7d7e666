package preflight

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Text returns the result in human-readable form. Control characters in names
// and values from the configuration are replaced with spaces.
func (r *Result) Text() string {
	var b strings.Builder
	b.WriteString(r.findingsText())
	b.WriteString(r.countsText())
	b.WriteString(formatNotChecked("", r.NotChecked))
	return b.String()
}

// findingsText lists the findings. Services with the same findings are grouped.
func (r *Result) findingsText() string {
	var texts []string
	hostsByText := map[string][]string{}
	for _, s := range r.Services {
		text := formatFindings(s.Findings) + formatNotChecked("  ", s.NotChecked)
		if text != "" && hostsByText[text] == nil {
			texts = append(texts, text)
		}
		hostsByText[text] = append(hostsByText[text], stripControlChars(cmp.Or(s.Host, "all services")))
	}
	var b strings.Builder
	for _, text := range texts {
		hosts := hostsByText[text]
		if n := len(hosts); n > maxHostsShown {
			hosts = append(hosts[:maxHostsShown], fmt.Sprintf("and %d more", n-maxHostsShown))
		}
		fmt.Fprintf(&b, "%s\n%s\n", strings.Join(hosts, ", "), text)
	}
	return b.String()
}

func (r *Result) countsText() string {
	c := r.Counts()
	text := fmt.Sprintf("services: %d in total, %d unchanged, %d with differences, %d failing closed",
		c.Unchanged+c.Differ+c.FailClosed+c.NotChecked, c.Unchanged, c.Differ, c.FailClosed)
	if c.NotChecked > 0 {
		text += fmt.Sprintf(", %d not fully checked", c.NotChecked)
	}
	return text + "\n"
}

func formatNotChecked(indent string, list []string) string {
	var b strings.Builder
	for _, text := range list {
		fmt.Fprintf(&b, "%snot checked: %s\n", indent, stripControlChars(text))
	}
	return b.String()
}

// Text returns the report in human-readable form: the findings of each
// waypoint, followed by a list of verdicts.
func (r *ClusterReport) Text() string {
	var details, verdicts strings.Builder
	var notChecked []string
	for _, w := range r.Waypoints {
		name := stripControlChars(w.Namespace + "/" + w.Gateway)
		fmt.Fprintf(&verdicts, "%s: %s\n", name, stripControlChars(strings.TrimSuffix(w.Verdict.text()+": "+w.Reason, ": ")))
		if w.Command != "" {
			fmt.Fprintf(&verdicts, "  %s\n", stripControlChars(w.Command))
		}
		if w.Result == nil {
			continue
		}
		details.WriteString(w.findingsSection() + "\n")
		for _, text := range w.NotChecked {
			if !slices.Contains(notChecked, text) {
				notChecked = append(notChecked, text)
			}
		}
	}
	return details.String() + verdicts.String() + formatNotChecked("", notChecked)
}

// Details returns the findings of w and what was not checked, in human-readable
// form. It is empty if the waypoint's configuration could not be read.
func (w *WaypointReport) Details() string {
	if w.Result == nil {
		return ""
	}
	// A switch watches the traffic.
	notChecked := slices.DeleteFunc(slices.Clone(w.NotChecked), func(text string) bool {
		return text == dependsOnTraffic
	})
	return w.findingsSection() + formatNotChecked("", notChecked)
}

func (w *WaypointReport) findingsSection() string {
	return "== " + stripControlChars(w.Namespace+"/"+w.Gateway) + "\n" + w.findingsText() + w.countsText()
}

// maxHostsShown is the maximum number of service host names that are printed
// for a group of services with the same findings. The remaining services are
// only counted.
const maxHostsShown = 3

// formatFindings lists the findings of one service. A mistake appears once, even if
// it affects several ports.
func formatFindings(list []IncompatibleSetting) string {
	var texts []string
	for _, s := range list {
		if text := formatFinding(s); !s.isRepeated && !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}
	return strings.Join(texts, "")
}

func formatFinding(s IncompatibleSetting) string {
	label, action := "differs", "none, unless you rely on this setting"
	switch {
	case s.isInvalid():
		label = "invalid"
	case s.FailsClosed:
		label = "fails closed"
		action = "remove the setting, or use Envoy for this waypoint"
	case s.Blocking:
		label = "blocks the switch"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "  %s: %s\n", label, stripControlChars(s.summary()))
	if s.isInvalid() {
		fmt.Fprintf(&b, "    effect: %s\n", s.mistake.Effect)
	}
	if s.mistake == nil && len(s.SourceKubeObjects) > 0 {
		fmt.Fprintf(&b, "    configured by: %s\n", stripControlChars(strings.Join(s.SourceKubeObjects, ", ")))
	}
	fmt.Fprintf(&b, "    action: %s\n", stripControlChars(cmp.Or(s.Action, action)))
	return b.String()
}

// stripControlChars replaces control, line-separator and bidirectional
// formatting characters in s with spaces, so that s prints on one line.
func stripControlChars(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || (r >= 0x7f && r < 0xa0) || r == '\u2028' || r == '\u2029' || (r >= 0x202a && r <= 0x202e) ||
			(r >= 0x2066 && r <= 0x2069) {
			return ' '
		}
		return r
	}, s)
}
