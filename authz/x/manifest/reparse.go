package manifest

import "sync"

// passage is where an object stands in a text.
type sourceSpan struct {
	data       []byte
	lineOffset int  // lines of the file before data
	isJSON     bool // data is a stream of JSON values, and not a YAML document
	valueIndex int  // of the stream
	itemNumber int  // of a List, from 1; 0: the object is the document
}

// again makes nodes of a text once more, for who asks on which line a field stands. To keep them for every policy of a big folder takes more memory than all else.
// The last document is remembered: the next question is mostly about it.
type reparser struct {
	mu   sync.Mutex
	last sourceSpan
	root *node
}

func (a *reparser) reparse(p *sourceSpan) *node {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.root == nil || &a.last.data[0] != &p.data[0] || a.last.valueIndex != p.valueIndex {
		parser := parser{lineOffset: p.lineOffset, onError: func(int, string) {}} // it was read without mistakes
		a.last, a.root = *p, &node{}
		if !p.isJSON {
			a.root = parser.parseYAML(p.data)
		} else if values, err := parser.parseJSON(p.data); err == nil {
			a.root = values[p.valueIndex]
		}
	}
	if p.itemNumber > 0 {
		return a.root.get("items").items[p.itemNumber-1]
	}
	return a.root
}
