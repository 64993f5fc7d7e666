package manifest

import (
	"bytes"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
)

// queue parses files on all processors, and takes them in their order. Big folders are slow to parse and quick to understand.
type queue struct {
	reader  *reader
	waiting []func(*reader)
}

// ahead is how many files are parsed before they are taken: enough to keep the processors busy beside a long one, and no more than fits into little memory.
func ahead() int { return 16 * runtime.GOMAXPROCS(0) }

// add does something when all that came before has been taken.
func (q *queue) add(f func(*reader)) {
	q.waiting = append(q.waiting, f)
	if len(q.waiting) > ahead() {
		q.waiting[0](q.reader)
		q.waiting = q.waiting[1:]
	}
}

func (q *queue) failed(file, problem string) {
	q.add(func(r *reader) { r.failed(file, problem) })
}

// source reads a piece of input and parses it, at once and beside others.
func (q *queue) source(read func() (Source, error), inFolder bool) {
	done := make(chan func(*reader), 1)
	go func() {
		s, err := read()
		if err != nil {
			done <- func(r *reader) { r.failed(s.Name, reason(err)) }
			return
		}
		p := q.reader.options.Cache.parse(s)
		done <- func(r *reader) { r.source(s, p) }
	}()
	q.add(func(r *reader) {
		r.folder = inFolder
		(<-done)(r)
		r.folder = false
	})
}

func (q *queue) finish() (*Set, error) {
	for _, f := range q.waiting {
		f(q.reader)
	}
	return q.reader.finish()
}

// parsed is a file as nodes, or what is wrong with it.
type parsed struct {
	documents []document
	errors    Errors
	text      []byte // in UTF-8; nil for what has no text
}

type document struct {
	at Place
	*node
	text passage
}

// parse reads JSON values, or a YAML stream.
func parse(s Source) parsed {
	data, err := toUTF8(s.Data)
	if err != nil {
		return parsed{errors: Errors{{Place: Place{File: s.Name}, Problem: err.Error()}}}
	}
	out := parsed{text: data}
	if looksLikeJSON(data) {
		var p parser
		values, err := p.json(data)
		if err == nil {
			for i, n := range values {
				out.documents = append(out.documents, document{Place{s.Name, i + 1, n.line}, n, passage{data: data, value: i, json: true}})
			}
			return out
		}
		if filepath.Ext(s.Name) == ".json" {
			out.errors = Errors{notJSON(s.Name, err)}
			return out
		}
	}
	if out.documents = together(s.Name, data); out.documents == nil {
		out.documents, out.errors = oneByOne(s.Name, data)
	}
	return out
}

// source takes a file that has been parsed.
func (r *reader) source(s Source, p parsed) {
	if r.inRepository() && bytes.Contains(p.text, []byte("#@")) && ytt.Match(p.text) {
		r.skipFile(s.Name, p.text, "is a ytt template; pass the output of ytt instead")
		return
	}
	if len(p.errors) > 0 {
		if p.text != nil && r.passOver(s.Name, p.text) {
			return
		}
		for _, e := range p.errors {
			if mark := placeholder.Find(p.text); mark != nil {
				e.Problem += fmt.Sprintf("; the file has unresolved placeholders such as %s, so pass the rendered "+
					"file instead", mark)
			}
		}
		r.errors = append(r.errors, p.errors...)
	}
	for _, d := range p.documents {
		r.text = d.text
		r.document(d.at, d.node)
	}
}

// placeholder is what other programs fill in: ${NAMESPACE} (envsubst, Flux), $(NAMESPACE) (kustomize), {{ .Values.namespace }} (Helm).
var placeholder = regexp.MustCompile(`\$\{[A-Za-z_]\w*[^}]*\}|\$\([A-Z_]+\)|\{\{[^}]*\}\}`)
