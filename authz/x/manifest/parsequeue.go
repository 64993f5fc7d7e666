package manifest

import (
	"bytes"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
)

// queue parses files on all processors, and takes them in their order. Big folders are slow to parse and quick to understand.
type parseQueue struct {
	reader  *reader
	pending []func(*reader)
}

// ahead is how many files are parsed before they are taken: enough to keep the processors busy beside a long one, and no more than fits into little memory.
func parseAheadLimit() int { return 16 * runtime.GOMAXPROCS(0) }

// add does something when all that came before has been taken.
func (q *parseQueue) enqueue(f func(*reader)) {
	q.pending = append(q.pending, f)
	if len(q.pending) > parseAheadLimit() {
		q.pending[0](q.reader)
		q.pending = q.pending[1:]
	}
}

func (q *parseQueue) enqueueError(file, problem string) {
	q.enqueue(func(r *reader) { r.addFileError(file, problem) })
}

// source reads a piece of input and parses it, at once and beside others.
func (q *parseQueue) enqueueSource(read func() (Source, error), fromDirectory bool) {
	done := make(chan func(*reader), 1)
	go func() {
		s, err := read()
		if err != nil {
			done <- func(r *reader) { r.addFileError(s.Name, errorWithoutPath(err)) }
			return
		}
		p := q.reader.options.Cache.parse(s)
		done <- func(r *reader) { r.readParsedFile(s, p) }
	}()
	q.enqueue(func(r *reader) {
		r.fromDirectory = fromDirectory
		(<-done)(r)
		r.fromDirectory = false
	})
}

func (q *parseQueue) finish() (*Set, error) {
	for _, f := range q.pending {
		f(q.reader)
	}
	return q.reader.finish()
}

// parsed is a file as nodes, or what is wrong with it.
type parsedFile struct {
	documents []document
	errors    Errors
	text      []byte // in UTF-8; nil for what has no text
}

type document struct {
	place Place
	*node
	span sourceSpan
}

// parse reads JSON values, or a YAML stream.
func parseSource(s Source) parsedFile {
	data, err := toUTF8(s.Data)
	if err != nil {
		return parsedFile{errors: Errors{{Place: Place{File: s.Name}, Problem: err.Error()}}}
	}
	out := parsedFile{text: data}
	if looksLikeJSON(data) {
		var p parser
		values, err := p.parseJSON(data)
		if err == nil {
			for i, n := range values {
				out.documents = append(out.documents, document{
					Place{s.Name, i + 1, n.line}, n, sourceSpan{data: data, valueIndex: i, isJSON: true},
				})
			}
			return out
		}
		if filepath.Ext(s.Name) == ".json" {
			out.errors = Errors{newJSONError(s.Name, err)}
			return out
		}
	}
	if out.documents = parseStreamFast(s.Name, data); out.documents == nil {
		out.documents, out.errors = parseEachDocument(s.Name, data)
	}
	return out
}

// source takes a file that has been parsed.
func (r *reader) readParsedFile(s Source, p parsedFile) {
	if r.inRepository() && bytes.Contains(p.text, []byte("#@")) && yttPattern.Match(p.text) {
		r.skipFile(s.Name, p.text, "is a ytt template; pass the output of ytt instead")
		return
	}
	if len(p.errors) > 0 {
		if p.text != nil && r.handleUnparsableFile(s.Name, p.text) {
			return
		}
		for _, e := range p.errors {
			if mark := placeholderPattern.Find(p.text); mark != nil {
				e.Problem += fmt.Sprintf("; the file has unresolved placeholders such as %s, so pass the rendered "+
					"file instead", mark)
			}
		}
		r.errors = append(r.errors, p.errors...)
	}
	for _, d := range p.documents {
		r.currentSpan = d.span
		r.readDocument(d.place, d.node)
	}
}

// placeholder is what other programs fill in: ${NAMESPACE} (envsubst, Flux), $(NAMESPACE) (kustomize), {{ .Values.namespace }} (Helm).
var placeholderPattern = regexp.MustCompile(`\$\{[A-Za-z_]\w*[^}]*\}|\$\([A-Z_]+\)|\{\{[^}]*\}\}`)
