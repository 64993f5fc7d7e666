package traffic

import (
	"slices"
	"strings"
)

// templates is a tree of paths with wildcards. It finds those that stand for a path without a look at each.
type templateTrie struct {
	children map[string]*templateTrie
	path     string // that ends here
}

// add takes a path if it has a wildcard.
func (t *templateTrie) add(path string) {
	if !strings.Contains(path, segmentWildcard) {
		return
	}
	for segment := range strings.SplitSeq(path, "/") {
		if t.children == nil {
			t.children = map[string]*templateTrie{}
		}
		if t.children[segment] == nil {
			t.children[segment] = &templateTrie{}
		}
		t = t.children[segment]
	}
	t.path = path
}

// fitting are those that stand for a path without wildcards, in their order.
func (t *templateTrie) matching(path string) []string {
	at := []*templateTrie{t}
	for segment := range strings.SplitSeq(path, "/") {
		var next []*templateTrie
		for _, one := range at {
			if same := one.children[segment]; same != nil {
				next = append(next, same)
			}
			if wide := one.children[segmentWildcard]; wide != nil && segment != "" {
				next = append(next, wide)
			}
		}
		at = next
	}
	var out []string
	for _, one := range at {
		if one.path != "" {
			out = append(out, one.path)
		}
	}
	slices.Sort(out)
	return out
}
