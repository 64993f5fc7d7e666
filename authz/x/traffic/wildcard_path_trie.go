package traffic

import (
	"slices"
	"strings"
)

// A templateTrie stores paths with wildcards by segment, so that those which
// match a path can be found without checking each of them.
type templateTrie struct {
	children map[string]*templateTrie
	path     string // the template that ends at this node
}

// add inserts path into the trie if it contains a wildcard.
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

// matching returns the stored templates that match the literal path, in sorted
// order.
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
