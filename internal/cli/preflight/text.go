package preflight

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Counts are the numbers of services that would be served as now, with a difference, and with something refused. What concerns every service
// counts for each.
func (r *Result) Counts() (same, differ, refused int) {
	var all Service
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
		case findings[0].Refused || len(all.Findings) > 0 && all.Findings[0].Refused:
			refused++
		default:
			differ++
		}
	}
	return same, differ, refused
}

// Text is the result for people. Names and values of the configuration stand in it without control characters.
func (r *Result) Text() string {
	var b strings.Builder
	told := map[string]bool{}
	for i, s := range r.Services {
		text := findings(s.Findings)
		if text == "" || told[text] {
			continue
		}
		told[text] = true
		var hosts []string
		for _, o := range r.Services[i:] {
			if findings(o.Findings) == text {
				hosts = append(hosts, plain(cmp.Or(o.Host, "all services")))
			}
		}
		if n := len(hosts); n > shown {
			hosts = append(hosts[:shown], fmt.Sprintf("and %d more", n-shown))
		}
		fmt.Fprintf(&b, "%s\n%s\n", strings.Join(hosts, ", "), text)
	}
	for _, m := range r.Remarks {
		fmt.Fprintf(&b, "note: %s (%s", plain(m.Text), plain(m.Part))
		if m.Parts > 1 {
			fmt.Fprintf(&b, ", and %d more", m.Parts-1)
		}
		b.WriteString(")\n")
	}
	same, differ, refused := r.Counts()
	fmt.Fprintf(&b, "services: %d in total, %d unchanged, %d with differences, %d failing closed\n", same+differ+refused, same, differ, refused)
	return b.String()
}

// shown is how many services with the same findings are named. The rest is a number.
const shown = 3

func findings(list []Finding) string {
	var b strings.Builder
	for _, f := range list {
		verdict, do := "differs", "none, unless you rely on this setting"
		if f.Refused {
			verdict, do = "fails closed", "remove the setting, or keep this waypoint on Envoy"
		}
		fmt.Fprintf(&b, "  %s: %s: %s\n", verdict, plain(f.What), plain(f.Why))
		if len(f.Asked) > 0 {
			fmt.Fprintf(&b, "    configured by: %s\n", plain(strings.Join(f.Asked, ", ")))
		}
		fmt.Fprintf(&b, "    action: %s\n", do)
	}
	return b.String()
}

// plain is text on one line.
func plain(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r >= 0x7f && r < 0xa0 || r == '\u2028' || r == '\u2029' || r >= 0x202a && r <= 0x202e || r >= 0x2066 && r <= 0x2069 {
			return ' '
		}
		return r
	}, s)
}
