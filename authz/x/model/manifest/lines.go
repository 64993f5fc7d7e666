package manifest

import "sync"

// A sourceSpan identifies the source text of an object, so that the object can
// be parsed again.
type sourceSpan struct {
	data       []byte
	lineOffset int  // lines in the file before data
	isJSON     bool // data is a JSON stream, not YAML
	jsonIndex  int
	// positionInKubeList is the object's 1-based position in a List, or 0 if
	// the object is the document itself.
	positionInKubeList int
}

// A fieldLineFinder finds the line number of a field by parsing the object's
// YAML text again on demand. The alternative, keeping every policy's syntax
// tree, would use more memory than all other data combined. The most recently
// parsed document is cached, because the next lookup is usually in the same
// document.
type fieldLineFinder struct {
	mu                 sync.Mutex
	cachedSpan         sourceSpan
	lastParsedDocument *documentNode
	jsonValues         []*documentNode // if cachedSpan is a JSON stream
}

func (f *fieldLineFinder) reparse(p *sourceSpan) *documentNode {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lastParsedDocument == nil || &f.cachedSpan.data[0] != &p.data[0] {
		// It already parsed without errors.
		parser := documentParser{lineOffset: p.lineOffset, onError: func(int, string) {}}
		f.cachedSpan = *p
		f.lastParsedDocument = &documentNode{}
		if !p.isJSON {
			f.lastParsedDocument = parser.parseYAML(p.data)
		} else {
			f.jsonValues, _ = parseJSON(p.data)
		}
	}
	if p.isJSON && p.jsonIndex < len(f.jsonValues) {
		f.lastParsedDocument = f.jsonValues[p.jsonIndex]
	}
	if p.positionInKubeList > 0 {
		return f.lastParsedDocument.memberValue("items").listItems[p.positionInKubeList-1]
	}
	return f.lastParsedDocument
}
