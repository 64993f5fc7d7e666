package manifest

import (
	"bytes"
	"io"
	"slices"

	"go.yaml.in/yaml/v3"
)

// parseEachDocument parses each document of a YAML stream separately, as
// kubectl does. An error in one document does not hide the errors in the
// following ones.
func parseEachDocument(name string, data []byte) (documents []parsedDocument, errs Errors) {
	texts, before := SplitDocuments(data)
	for i, text := range texts {
		p := documentParser{
			lineOffset: before[i],
			onError: func(line int, problem string) {
				errs = append(errs, &Error{SourceLocation: SourceLocation{name, i + 1, line}, Problem: problem})
			},
		}
		if n := p.parseYAML(text); n != nil {
			documents = append(documents, parsedDocument{
				SourceLocation{name, i + 1, n.line}, n, sourceSpan{data: text, lineOffset: before[i]},
			})
		}
	}
	return documents, errs
}

// parseStreamFast is like [parseEachDocument] but uses one decoder for all
// documents, which saves a third of the garbage and a seventh of the time. It
// returns nil if the stream has an error or if the result might differ.
func parseStreamFast(name string, data []byte) (documents []parsedDocument) {
	if !hasPlainSeparators(data) {
		return nil
	}
	texts, before := SplitDocuments(data)
	good := true
	p := documentParser{onError: func(int, string) { good = false }}
	d := yaml.NewDecoder(bytes.NewReader(data))
	for i, text := range texts {
		empty := isEmptyDocument(text)
		if empty && !hasDocumentMarker(data) && i == 0 {
			// Comments before the first marker do not form a document.
			continue
		}
		var doc yaml.Node
		if d.Decode(&doc) != nil {
			return nil
		}
		if empty {
			continue
		}
		n := p.convertYAMLNode(doc.Content[0])
		// An alias could refer to another document.
		if !good || p.aliasExpansionCount > 0 || n.kind != kindObject {
			return nil
		}
		documents = append(documents, parsedDocument{
			SourceLocation{name, i + 1, n.line}, n, sourceSpan{data: text, lineOffset: before[i]},
		})
	}
	if d.Decode(new(yaml.Node)) != io.EOF {
		return nil
	}
	return documents
}

// isEmptyDocument reports whether text contains only comments and blank lines.
func isEmptyDocument(text []byte) bool {
	for line := range bytes.Lines(text) {
		if line = bytes.Trim(line, " \r\n"); len(line) > 0 && line[0] != '#' {
			return false
		}
	}
	return true
}

// hasPlainSeparators reports whether documents in data are separated only by a
// "---" line, and all lines end in a line feed.
func hasPlainSeparators(data []byte) bool {
	has := func(s string) bool { return bytes.Contains(data, []byte(s)) }
	return bytes.Count(data, []byte("\r")) == bytes.Count(data, []byte("\r\n")) &&
		!bytes.HasPrefix(data, []byte("%")) && !bytes.HasPrefix(data, []byte("...")) &&
		!slices.ContainsFunc([]string{"\n...", "\n%", "--- ", "---\t", "\u0085", "\u2028", "\u2029", "\ufeff"}, has)
}
