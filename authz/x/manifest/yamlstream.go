package manifest

import (
	"bytes"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"
)

// oneByOne reads each document of a YAML stream by itself, as kubectl does. A mistake in one does not hide those in the next.
func parseEachDocument(name string, data []byte) (documents []document, errs Errors) {
	texts, before := SplitDocuments(data)
	for i, text := range texts {
		p := parser{lineOffset: before[i], onError: func(line int, problem string) {
			errs = append(errs, &Error{Place: Place{name, i + 1, line}, Problem: problem})
		}}
		if n := p.parseYAML(text); n != nil {
			documents = append(documents, document{
				Place{name, i + 1, n.line}, n, sourceSpan{data: text, lineOffset: before[i]},
			})
		}
	}
	return documents, errs
}

// together is [oneByOne] with one decoder for all documents: that saves a third of the garbage and a seventh of the time. It returns nil for a stream that has a mistake, or
// that might come out otherwise.
func parseStreamFast(name string, data []byte) (documents []document) {
	if !isSimpleStream(data) {
		return nil
	}
	texts, before := SplitDocuments(data)
	good := true
	p := parser{onError: func(int, string) { good = false }}
	d := yaml.NewDecoder(bytes.NewReader(data))
	for i, text := range texts {
		empty := isEmptyDocument(text)
		if empty && !hasDocumentMarker(data) && i == 0 {
			continue // what stands before the first marker is no document then
		}
		var doc yaml.Node
		if d.Decode(&doc) != nil {
			return nil
		}
		if empty {
			continue
		}
		n := p.convert(doc.Content[0])
		if !good || p.expandedCount > 0 || n.kind != kindObject { // an alias could be of another document
			return nil
		}
		documents = append(documents, document{
			Place{name, i + 1, n.line}, n, sourceSpan{data: text, lineOffset: before[i]},
		})
	}
	if d.Decode(new(yaml.Node)) != io.EOF {
		return nil
	}
	return documents
}

// isEmpty tells whether a document has nothing but comments.
func isEmptyDocument(text []byte) bool {
	for line := range bytes.Lines(text) {
		if line = bytes.Trim(line, " \r\n"); len(line) > 0 && line[0] != '#' {
			return false
		}
	}
	return true
}

// isOrdinary tells whether only a line "---" ends a document of the stream, and only a line feed ends a line.
func isSimpleStream(data []byte) bool {
	has := func(s string) bool { return bytes.Contains(data, []byte(s)) }
	return bytes.Count(data, []byte("\r")) == bytes.Count(data, []byte("\r\n")) &&
		!bytes.HasPrefix(data, []byte("%")) && !bytes.HasPrefix(data, []byte("...")) &&
		!slices.ContainsFunc([]string{"\n...", "\n%", "--- ", "---\t", "\u0085", "\u2028", "\u2029", "\ufeff"}, has)
}
