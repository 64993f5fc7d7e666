package traffic

import (
	"slices"
	"strings"
)

// A pathTemplateTrie stores paths with wildcards by segment, so that those
// which match a path can be found without checking each of them.
type pathTemplateTrie struct {
	children           map[string]*pathTemplateTrie
	templateEndingHere string // the template that ends at this node
}

// add inserts path into the trie if it contains a wildcard.
func (t *pathTemplateTrie) add(path string) {
	if !strings.Contains(path, segmentWildcard) {
		return
	}
	for segment := range strings.SplitSeq(path, "/") {
		if t.children == nil {
			t.children = map[string]*pathTemplateTrie{}
		}
		if t.children[segment] == nil {
			t.children[segment] = &pathTemplateTrie{}
		}
		t = t.children[segment]
	}
	t.templateEndingHere = path
}

// templatesMatchingPath returns the stored templates that match the literal
// path, in sorted order.
func (t *pathTemplateTrie) templatesMatchingPath(path string) []string {
	at := []*pathTemplateTrie{t}
	for segment := range strings.SplitSeq(path, "/") {
		var next []*pathTemplateTrie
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
		if one.templateEndingHere != "" {
			out = append(out, one.templateEndingHere)
		}
	}
	slices.Sort(out)
	return out
}
