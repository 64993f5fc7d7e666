package manifest

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// maxAliasExpansions limits the number of values that YAML aliases may add to a
// document. Nested aliases can otherwise grow it exponentially.
const maxAliasExpansions = 100_000

// A documentParser converts YAML or JSON text to nodes and reports errors to a
// callback.
type documentParser struct {
	lineOffset          int // lines in the file before the document
	expanding           []*yaml.Node
	aliasExpansionCount int
	onError             func(line int, problem string)
}

func (p *documentParser) reportError(line int, format string, args ...any) {
	p.onError(line, fmt.Sprintf(format, args...))
}

// SplitDocuments splits a YAML stream into documents. For each document, it
// also returns the number of lines that precede it.
func SplitDocuments(data []byte) (documents [][]byte, before []int) {
	begin, first := 0, 0 // byte and line offset of the document
	cut := func(end int) {
		text := data[begin:end:end] // an append must not overwrite the rest
		if hasDocumentMarker(text) {
			line, _, _ := bytes.Cut(text, []byte("\n"))
			// Text after the marker belongs to the document and must keep its
			// column.
			text = text[3:]
			if len(bytes.TrimSpace(line)) > 3 {
				text = append([]byte("   "), text...)
			}
		}
		documents = append(documents, text)
		before = append(before, first)
	}
	at, lines := 0, 0
	for line := range bytes.Lines(data) {
		if lines > 0 && hasDocumentMarker(line) {
			cut(at)
			begin = at
			first = lines
		}
		at += len(line)
		lines++
	}
	cut(len(data))
	return documents, before
}

// hasDocumentMarker reports whether text begins with the YAML document
// separator "---".
func hasDocumentMarker(text []byte) bool {
	return bytes.HasPrefix(text, []byte("---")) && (len(text) == 3 || bytes.IndexByte([]byte(" \t\r\n"), text[3]) >= 0)
}

// parseYAML parses a single YAML document. It returns nil if the document is
// empty or has a syntax error.
func (p *documentParser) parseYAML(text []byte) *documentNode {
	var doc, more yaml.Node
	d := yaml.NewDecoder(bytes.NewReader(text))
	err := d.Decode(&doc)
	if err == io.EOF {
		return nil
	}
	if err == nil {
		if err = d.Decode(&more); err == io.EOF {
			err = nil
		} else if err == nil {
			p.reportError(p.lineOffset+more.Line, "missing --- before the next document")
			return nil
		}
	}
	if err != nil {
		line, problem := splitYAMLError(err)
		if at, cause := FindInvalidChar(text); at > 0 {
			line = at
			problem = "invalid YAML: " + cause
		}
		p.reportError(p.lineOffset+line, "%s", problem)
		return nil
	}
	if len(doc.Content) == 0 {
		return nil
	}
	return p.convertYAMLNode(doc.Content[0])
}

// FindInvalidChar looks for characters that editors or web pages introduce into
// YAML and that parser errors do not identify, such as tabs and no-break
// spaces. It returns the 1-based line number and a description, or 0 if there
// is no such character. Call it only for text that failed to parse.
func FindInvalidChar(text []byte) (line int, cause string) {
	for l := range bytes.Lines(text) {
		line++
		if bytes.HasPrefix(bytes.TrimLeft(l, " "), []byte("\t")) {
			return line, "the line is indented with a tab; YAML requires spaces"
		}
	}
	// These characters are harmless in comments and strings, so they are the
	// cause only if the text is valid YAML without them.
	for _, c := range []struct{ mark, instead, cause string }{
		{"\u00a0", " ", "the line contains a no-break space (U+00A0), probably copied from a web page; replace it with a normal space"},
		{"```", "#", "the line is a Markdown code fence; remove it"},
	} {
		at := bytes.Index(text, []byte(c.mark))
		if at >= 0 && yaml.Unmarshal(bytes.ReplaceAll(text, []byte(c.mark), []byte(c.instead)), new(yaml.Node)) == nil {
			return 1 + bytes.Count(text[:at], []byte("\n")), c.cause
		}
	}
	return 0, ""
}

var yamlErrorPattern = lazyregexp.New(`^(?:yaml: )?(?:line (\d+): )?(.*)`)

func splitYAMLError(err error) (line int, problem string) {
	m := yamlErrorPattern().FindStringSubmatch(strings.ReplaceAll(err.Error(), "\n", " "))
	line, convErr := strconv.Atoi(m[1])
	if convErr != nil {
		line = 1
	}
	return line, "invalid YAML: " + m[2]
}

// convertYAMLNode converts y to a node, resolving aliases, merge keys and
// scalar types.
func (p *documentParser) convertYAMLNode(y *yaml.Node) *documentNode {
	if len(p.expanding) > 0 {
		p.aliasExpansionCount++
		if p.aliasExpansionCount == maxAliasExpansions {
			p.reportError(p.lineOffset+y.Line, "YAML aliases expand to more than %d values", maxAliasExpansions)
		}
		if p.aliasExpansionCount >= maxAliasExpansions {
			return &documentNode{line: p.lineOffset + y.Line}
		}
	}
	n := &documentNode{line: p.lineOffset + y.Line}
	switch y.Kind {
	case yaml.AliasNode:
		if slices.Contains(p.expanding, y.Alias) {
			p.reportError(n.line, "alias *%s refers to itself", y.Value)
			return n
		}
		p.expanding = append(p.expanding, y.Alias)
		defer func() { p.expanding = p.expanding[:len(p.expanding)-1] }()
		return p.convertYAMLNode(y.Alias)
	case yaml.MappingNode:
		n.kind = kindObject
		p.convertMapping(n, y)
	case yaml.SequenceNode:
		n.kind = kindList
		n.listItems = make([]*documentNode, 0, len(y.Content))
		for _, item := range y.Content {
			one := p.convertYAMLNode(item)
			one.hasPrecedingComment = item.HeadComment != "" ||
				(item.Kind == yaml.MappingNode && len(item.Content) > 0 && item.Content[0].HeadComment != "")
			n.listItems = append(n.listItems, one)
		}
	case yaml.ScalarNode:
		p.convertScalar(n, y)
	}
	return n
}

func (p *documentParser) convertMapping(n *documentNode, y *yaml.Node) {
	var merged []yamlMappingEntry
	n.objectMembers = make([]yamlMappingEntry, 0, len(y.Content)/2)
	seen := map[string]bool{}
	for i := 0; i+1 < len(y.Content); i += 2 {
		key, value := y.Content[i], y.Content[i+1]
		line := p.lineOffset + key.Line
		switch {
		case key.Kind != yaml.ScalarNode:
			p.reportError(line, "keys must be strings")
			continue
		case key.ShortTag() == "!!merge":
			merged = append(merged, p.expandYAMLMergeKey(value)...)
			continue
		case key.ShortTag() == "!!bool" || isYAML11Bool(key):
			p.reportError(line, "Kubernetes parses the key %s as a boolean; put it in quotes", key.Value)
			continue
		}
		if seen[key.Value] {
			p.reportError(line, "duplicate key %s", strconv.Quote(key.Value))
			continue
		}
		seen[key.Value] = true
		n.objectMembers = append(n.objectMembers, yamlMappingEntry{key.Value, line, p.convertYAMLNode(value)})
	}
	// The object's own members take precedence over merged ones.
	for _, m := range merged {
		if !seen[m.name] {
			seen[m.name] = true
			n.objectMembers = append(n.objectMembers, m)
		}
	}
}

func (p *documentParser) expandYAMLMergeKey(value *yaml.Node) []yamlMappingEntry {
	n := p.convertYAMLNode(value)
	if n.kind == kindList {
		var all []yamlMappingEntry
		for _, item := range n.listItems {
			all = append(all, item.objectMembers...)
		}
		return all
	}
	if n.kind != kindObject {
		p.reportError(n.line, "the merge key << requires an object, not %s", n.kind)
	}
	return n.objectMembers
}

// isYAML11Bool reports whether y is a YAML 1.1 boolean such as yes or off.
// Kubernetes tools still parse these as booleans.
func isYAML11Bool(y *yaml.Node) bool {
	words := []string{"y", "Y", "yes", "Yes", "YES", "on", "On", "ON", "n", "N", "no", "No", "NO", "off", "Off", "OFF"}
	return y.Style == 0 && len(y.Value) <= 3 && slices.Contains(words, y.Value) && y.ShortTag() == "!!str"
}

func (p *documentParser) convertScalar(n *documentNode, y *yaml.Node) {
	defer func() {
		if (n.kind == kindNumber || n.kind == kindBool) && n.scalarText != y.Value {
			n.objectMembers = []yamlMappingEntry{{name: y.Value, value: &documentNode{}}}
		}
	}()
	if isYAML11Bool(y) {
		n.kind = kindBool
		n.scalarText = strconv.FormatBool(strings.ContainsAny(y.Value[:1], "yY") || strings.EqualFold(y.Value, "on"))
		return
	}
	var v any
	switch tag := y.ShortTag(); tag {
	case "!!str", "!!timestamp":
		n.kind = kindString
		n.scalarText = y.Value
		n.isBlockScalar = y.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0
		return
	case "!!null":
		return
	case "!!bool", "!!int", "!!float":
		if err := y.Decode(&v); err != nil {
			_, problem := splitYAMLError(err)
			p.reportError(n.line, "%s", problem)
			return
		}
	default:
		p.reportError(n.line, "unsupported YAML tag %s", tag)
		return
	}
	switch v := v.(type) {
	case bool:
		n.kind = kindBool
		n.scalarText = strconv.FormatBool(v)
	case float64:
		if math.IsInf(v, 0) || math.IsNaN(v) {
			p.reportError(n.line, "%s cannot be represented as a JSON number", y.Value)
			return
		}
		n.kind = kindNumber
		n.scalarText = strconv.FormatFloat(v, 'g', -1, 64)
	default: // int, int64, uint64
		n.kind = kindNumber
		n.scalarText = fmt.Sprint(v)
	}
}

// parseJSON parses a stream of JSON values. An error has a line, but no file.
func parseJSON(data []byte) (values []*documentNode, problem *Error) {
	// Like kubectl, accept a description in another encoding, or with half of a surrogate pair.
	lenient := jsontext.AllowInvalidUTF8(true)
	r := jsonReader{data: data, Decoder: jsontext.NewDecoder(bytes.NewBuffer(data), lenient), line: 1}
	for {
		n, err := r.readValue()
		if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
			at := SourceLocation{Line: 1 + bytes.Count(data[:syntax.ByteOffset], []byte("\n"))}
			return nil, &Error{SourceLocation: at, Problem: describeJSONError(syntax)}
		}
		if errors.Is(err, io.EOF) {
			return values, nil
		}
		if err != nil {
			return nil, &Error{SourceLocation: SourceLocation{Line: r.line}, Problem: "invalid JSON: " + err.Error()}
		}
		values = append(values, n)
	}
}

func describeJSONError(e *jsontext.SyntacticError) string {
	switch {
	case errors.Is(e, jsontext.ErrDuplicateName):
		return fmt.Sprintf("duplicate key %q", e.JSONPointer.LastToken())
	case errors.Is(e, io.ErrUnexpectedEOF):
		return "invalid JSON: the input ends inside a value"
	}
	return "invalid JSON: " + strings.Replace(e.Err.Error(), "invalid character", "unexpected", 1)
}

type jsonReader struct {
	*jsontext.Decoder
	data                    []byte
	line                    int
	bytesScannedForNewlines int
}

// currentLine returns the line number of the most recently read token.
func (r *jsonReader) currentLine() int {
	end := int(r.InputOffset())
	r.line += bytes.Count(r.data[r.bytesScannedForNewlines:end], []byte("\n"))
	r.bytesScannedForNewlines = end
	return r.line
}

var kindsByJSONKind = map[jsontext.Kind]nodeKind{
	'{': kindObject, '[': kindList, '"': kindString, '0': kindNumber, 't': kindBool, 'f': kindBool, 'n': kindNull,
}

func (r *jsonReader) readValue() (*documentNode, error) {
	token, err := r.ReadToken()
	if err != nil {
		return nil, err
	}
	n := &documentNode{line: r.currentLine(), kind: kindsByJSONKind[token.Kind()]}
	switch n.kind {
	case kindObject, kindList:
		err = r.readChildren(n)
	case kindString, kindNumber, kindBool:
		n.scalarText = token.String()
	}
	return n, err
}

// readChildren reads the rest of the list or object n.
func (r *jsonReader) readChildren(n *documentNode) error {
	for r.PeekKind() != '}' && r.PeekKind() != ']' {
		item, err := r.readValue()
		if err != nil {
			return err
		}
		if n.kind == kindList {
			n.listItems = append(n.listItems, item)
			continue
		}
		m := yamlMappingEntry{name: item.scalarText, line: item.line}
		if m.value, err = r.readValue(); err != nil {
			return err
		}
		n.objectMembers = append(n.objectMembers, m)
	}
	_, err := r.ReadToken()
	return err
}
