package manifest

import (
	"bytes"
	"fmt"
	"path/filepath"
	"runtime"

	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
)

// A readStep reads a file or the output of a build, or reports a part of the input.
type readStep struct {
	path string // lets a variant leave the step out; may be empty
	placement
	// Either report or read is set.
	report        func(*manifestReader)
	read          func() (SourceFile, error)
	fromDirectory bool              // see SourceFile.FoundByDirectoryWalk
	sources       *kustomizeSources // of the output of a build
	done          bool              // a variant has included the step
}

// readSteps runs steps in order. It parses their files ahead on all CPUs, because
// parsing takes much longer than interpreting the result.
func (r *manifestReader) readSteps(steps []*readStep) (*Set, error) {
	// The limit keeps all CPUs busy during a large file, and keeps memory use low.
	ahead := make(chan chan func(*manifestReader), 16*runtime.GOMAXPROCS(0))
	cache := r.options.Cache
	go func() {
		for _, step := range steps {
			ready := make(chan func(*manifestReader), 1)
			ahead <- ready
			go func() { ready <- step.prepare(cache) }()
		}
	}()
	for _, step := range steps {
		r.placement = step.placement
		r.fromDirScan = step.fromDirectory
		r.kustomizeSources = step.sources
		(<-<-ahead)(r)
	}
	r.placement = placement{}
	r.kustomizeSources = nil
	return r.finishManifestSet()
}

// prepare does the part of the step that needs no reader, and returns the rest.
func (step *readStep) prepare(cache *ParseCache) func(*manifestReader) {
	if step.report != nil {
		return step.report
	}
	s, err := step.read()
	if err != nil {
		return func(r *manifestReader) { r.addFileError(s.Name, errorWithoutPath(err)) }
	}
	parsed := cache.parse(s)
	return func(r *manifestReader) { r.readParsedFile(s, parsed) }
}

// A parsedFile holds the documents of a file and the errors from parsing it.
type parsedFile struct {
	documents   []parsedDocument
	errors      Errors
	utf8Content []byte // UTF-8 content; nil if not decodable
}

type parsedDocument struct {
	location SourceLocation
	*documentNode
	sourceSpan sourceSpan
}

// parseSource parses s as a stream of JSON values or YAML documents.
func parseSource(s SourceFile) parsedFile {
	data, err := DecodeText(s.Data)
	if err != nil {
		return parsedFile{errors: Errors{{SourceLocation: SourceLocation{File: s.Name}, Problem: err.Error()}}}
	}
	out := parsedFile{utf8Content: data}
	// A YAML flow mapping starts like JSON.
	if text := bytes.TrimSpace(data); bytes.HasPrefix(text, []byte("{")) || bytes.HasPrefix(text, []byte("[")) {
		values, problem := parseJSON(data)
		for i, n := range values {
			span := sourceSpan{data: data, jsonIndex: i, isJSON: true}
			out.documents = append(out.documents, parsedDocument{SourceLocation{s.Name, i + 1, n.line}, n, span})
		}
		if problem == nil {
			return out
		}
		if filepath.Ext(s.Name) == ".json" {
			problem.SourceLocation = SourceLocation{s.Name, 1, problem.Line}
			out.errors = Errors{problem}
			return out
		}
	}
	// As in kubectl, an error in one document does not hide those in the others.
	texts, before := SplitDocuments(data)
	for i, text := range texts {
		p := documentParser{lineOffset: before[i]}
		p.onError = func(line int, problem string) {
			at := SourceLocation{s.Name, i + 1, line}
			out.errors = append(out.errors, &Error{SourceLocation: at, Problem: problem})
		}
		if n := p.parseYAML(text); n != nil {
			span := sourceSpan{data: text, lineOffset: before[i]}
			out.documents = append(out.documents, parsedDocument{SourceLocation{s.Name, i + 1, n.line}, n, span})
		}
	}
	return out
}

// readParsedFile reads the documents in p, which was parsed from s, and handles
// its parse errors.
func (r *manifestReader) readParsedFile(s SourceFile, p parsedFile) {
	if r.options.OmitInvalid && (r.fromDirScan || textDefinesIstioPolicies(p.utf8Content)) {
		defer r.omitErrors(len(r.errors))
	}
	if r.maySkipInvalidFile() && bytes.Contains(p.utf8Content, []byte("#@")) &&
		yttTemplatePattern().Match(p.utf8Content) {
		r.skipFile(s.Name, p.utf8Content, "is a ytt template; "+r.renderStep("", s.Name))
		return
	}
	if len(p.errors) > 0 {
		if p.utf8Content != nil && r.handleUnparsableFile(s.Name, p.utf8Content) {
			return
		}
		for _, e := range p.errors {
			if mark := placeholderPattern().Find(p.utf8Content); mark != nil {
				e.Problem += fmt.Sprintf("; the file has unresolved placeholders such as %s, so pass the rendered file instead", mark)
			}
		}
		r.errors = append(r.errors, p.errors...)
	}
	for _, d := range p.documents {
		r.currentObjectSpan = d.sourceSpan
		r.readDocument(d.location, d.documentNode)
	}
}

// placeholderPattern matches the placeholders that other tools substitute:
// ${NAMESPACE} (envsubst, Flux), $(NAMESPACE) (kustomize) and {{
// .Values.namespace }} (Helm).
var placeholderPattern = lazyregexp.New(`\$\{[A-Za-z_]\w*[^}]*\}|\$\([A-Z_]+\)|\{\{[^}]*\}\}`)
