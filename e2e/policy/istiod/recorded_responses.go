package istiod

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"

	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/builder"
)

// A ResponseRecording holds the saved output of an older istiod release for the
// test cases. Such a release needs to run only when the test cases or its pin
// change.
type ResponseRecording struct {
	// Istio is the version of istio.io/istio that produced the responses.
	Istio     string
	Requests  []*builder.Request
	Responses []*builder.Response
}

// errStaleRecording is wrapped by every error that requires a new recording.
var errStaleRecording = errors.New("run `make record` to update it")

func (rel Release) recordingPath() string {
	return filepath.Join("testdata", "answers", rel.Name+".json.gz")
}

// istioRequireRegexp matches the required version of istio.io/istio in a go.mod
// file.
var istioRequireRegexp = regexp.MustCompile(`(?m)^\s*istio\.io/istio (\S+)$`)

func (rel Release) pinnedVersion() (string, error) {
	text, err := os.ReadFile(rel.modfile)
	if err != nil {
		return "", err
	}
	found := istioRequireRegexp.FindSubmatch(text)
	if found == nil {
		return "", fmt.Errorf("%s does not name istio.io/istio", rel.modfile)
	}
	return string(found[1]), nil
}

// LoadRecording reads the recorded responses of the release. It returns an
// error if the recording is missing or is from a different Istio version than
// the rel's modfile requires.
func (rel Release) LoadRecording() (*ResponseRecording, error) {
	file, err := os.Open(rel.recordingPath())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errStaleRecording, err)
	}
	defer func() { _ = file.Close() }()
	plain, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}
	r := &ResponseRecording{}
	if err := json.NewDecoder(plain).Decode(r); err != nil {
		return nil, fmt.Errorf("%s: %w", file.Name(), err)
	}
	if rel.hasEnded {
		return r, nil
	}

	want, err := rel.pinnedVersion()
	if err == nil && r.Istio != want {
		err = fmt.Errorf("%s was recorded with Istio %s, but %s requires %s: %w", file.Name(), r.Istio, rel.modfile, want,
			errStaleRecording)
	}
	return r, err
}

// SaveRecording writes requests and their responses to the rel's recording
// file.
func (rel Release) SaveRecording(requests []*builder.Request, responses []*builder.Response) error {
	version, err := rel.pinnedVersion()
	if err != nil {
		return err
	}
	var out bytes.Buffer
	packed, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return err
	}
	err = json.NewEncoder(packed).Encode(ResponseRecording{Istio: version, Requests: requests, Responses: responses})
	if err := errors.Join(err, packed.Close(), os.MkdirAll(filepath.Dir(rel.recordingPath()), 0o750)); err != nil {
		return err
	}
	return os.WriteFile(rel.recordingPath(), out.Bytes(), 0o600)
}

// ResponseFor returns the recorded response to request, or an error if that
// request was not recorded.
func (r *ResponseRecording) ResponseFor(request *builder.Request) (*builder.Response, error) {
	want := withoutYAMLComments(request)
	for i, recorded := range r.Requests {
		if reflect.DeepEqual(withoutYAMLComments(recorded), want) {
			return r.Responses[i], nil
		}
	}
	return nil, fmt.Errorf("the recording of istiod %s does not contain this request: %w", r.Istio, errStaleRecording)
}

var yamlCommentRegexp = regexp.MustCompile(`(?m)^#.*\n`)

// withoutYAMLComments returns a copy of request without unindented comment
// lines. They do not affect istiod, so editing one must not require a new
// recording.
func withoutYAMLComments(request *builder.Request) builder.Request {
	r := *request
	r.Objects = slices.Clone(r.Objects)
	r.Cases = slices.Clone(r.Cases)
	for i, object := range r.Objects {
		r.Objects[i] = yamlCommentRegexp.ReplaceAllString(object, "")
	}
	for i, c := range r.Cases {
		r.Cases[i].Mesh = yamlCommentRegexp.ReplaceAllString(c.Mesh, "")
	}
	return r
}
