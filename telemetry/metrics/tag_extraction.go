package metrics

import (
	"regexp"
	"slices"
	"strings"
)

// istioTags are those of Istio's bootstrap (stats_config.stats_tags) that concern the stats of filters. The first group of an
// expression is taken out of the name, the second is the tag's value. Istio turns Envoy's own tags off (use_all_default_tags).
var istioTagExtractors = []struct {
	tag string
	re  *regexp.Regexp
}{
	{
		"http_conn_manager_prefix",
		regexp.MustCompile(`^http\.(((?:[_.[:digit:]\w]*|[_\[\]aAbBcCdDeEfF[:digit:]\w\:]*));\.)`),
	},
	{"tcp_prefix", regexp.MustCompile(`^tcp\.((.*?)\.)\w+?$`)},
	{"authz_enforce_result", regexp.MustCompile(`rbac(\.(allowed|denied))`)},
	{"authz_dry_run_action", regexp.MustCompile(`(\.istio_dry_run_(allow|deny)_)`)},
	{"authz_dry_run_result", regexp.MustCompile(`(\.shadow_(allowed|denied))`)},
}

// EnvoyCounter returns the counter with that finished name of Envoy's, made at the first call. Its tags are found as Envoy finds them
// under Istio's bootstrap: by expressions, which is how tcp.rbac.allowed becomes envoy_tcp{authz_enforce_result="allowed",tcp_prefix="rbac"}.
func (s *Stats) EnvoyCounter(name string) *Counter {
	k := "\x00" + name
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.byKey[k]
	if st == nil {
		family, tags := extractTags(name)
		st = &stat{
			name: strings.ReplaceAll(name, ":", "_"), promFamily: family, tags: tags, labels: renderLabels(tags),
			counter: &Counter{},
		}
		s.byKey[k] = st
	}
	return st.counter
}

// tagsOf takes the tags out of a name. Expressions see the whole name, and what any of them takes out is gone.
func extractTags(name string) (family string, tags []labelPair) {
	removed := make([]bool, len(name))
	for _, t := range istioTagExtractors {
		m := t.re.FindStringSubmatchIndex(name)
		if m == nil {
			continue
		}
		tags = append(tags, labelPair{t.tag, name[m[4]:m[5]]})
		for i := m[2]; i < m[3]; i++ {
			removed[i] = true
		}
	}
	slices.SortFunc(tags, func(a, b labelPair) int { return strings.Compare(a.name, b.name) })
	left := make([]byte, 0, len(name))
	for i := range len(name) {
		if !removed[i] {
			left = append(left, name[i])
		}
	}
	return promFamilyName(strings.Trim(string(left), ".")), tags
}
