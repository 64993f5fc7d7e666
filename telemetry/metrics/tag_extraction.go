package metrics

import (
	"regexp"
	"slices"
	"strings"
)

// istioTagExtractors holds the stats_config.stats_tags of Istio's bootstrap
// that apply to filter stats. The first group of each regular expression is
// removed from the stat name, and the second is the tag's value. Istio disables
// Envoy's default tags (use_all_default_tags).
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

// EnvoyCounter returns the counter with the given complete Envoy stat name, and
// creates it on the first call. Its Prometheus labels are extracted with
// regular expressions, as Envoy does under Istio's bootstrap. For example,
// tcp.rbac.allowed becomes
// envoy_tcp{authz_enforce_result="allowed",tcp_prefix="rbac"}.
func (s *Stats) EnvoyCounter(name string) *Counter {
	k := "\x00" + name
	s.mu.Lock()
	defer s.mu.Unlock()
	st := s.statsByKey[k]
	if st == nil {
		family, tags := extractTags(name)
		st = &envoyStat{
			name:           strings.ReplaceAll(name, ":", "_"),
			promFamily:     family,
			tags:           tags,
			renderedLabels: renderLabels(tags),
			counter:        &Counter{},
		}
		s.statsByKey[k] = st
	}
	return st.counter
}

// extractTags splits an Envoy stat name into a Prometheus family name and tags.
// Each extractor is matched against the original name, and every part that any
// extractor removes is omitted from the family name.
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
