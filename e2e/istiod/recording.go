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

	"github.com/gowaypoint/gowaypoint/e2e/istiod/builder"
)

// Recording is what an older line of Istio answered. Its code does not change any more: it is asked when the questions change, and not in each test.
type Recording struct {
	// Istio is the version of istio.io/istio that was asked.
	Istio     string
	Requests  []*builder.Request
	Responses []*builder.Response
}

// errStale wraps all reasons to ask again.
var errStaleRecording = errors.New("`make record` asks again")

func (l Release) recordingPath() string {
	return filepath.Join("testdata", "answers", l.Name+".json.gz")
}

// pin is the version of Istio that the line's requirements name.
var istioRequireRegexp = regexp.MustCompile(`(?m)^\s*istio\.io/istio (\S+)$`)

func (l Release) pinnedVersion() (string, error) {
	text, err := os.ReadFile(l.modfile)
	if err != nil {
		return "", err
	}
	found := istioRequireRegexp.FindSubmatch(text)
	if found == nil {
		return "", fmt.Errorf("%s does not name istio.io/istio", l.modfile)
	}
	return string(found[1]), nil
}

// Recorded reads what the line answered.
func (l Release) LoadRecording() (*Recording, error) {
	file, err := os.Open(l.recordingPath())
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errStaleRecording, err)
	}
	defer func() { _ = file.Close() }()
	plain, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}
	r := &Recording{}
	if err := json.NewDecoder(plain).Decode(r); err != nil {
		return nil, fmt.Errorf("%s: %w", file.Name(), err)
	}
	want, err := l.pinnedVersion()
	if err == nil && r.Istio != want {
		err = fmt.Errorf("%s is of Istio %s, and %s names %s: %w", file.Name(), r.Istio, l.modfile, want,
			errStaleRecording)
	}
	return r, err
}

// Record writes what the line has answered.
func (l Release) SaveRecording(requests []*builder.Request, responses []*builder.Response) error {
	version, err := l.pinnedVersion()
	if err != nil {
		return err
	}
	var out bytes.Buffer
	packed, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return err
	}
	err = json.NewEncoder(packed).Encode(Recording{Istio: version, Requests: requests, Responses: responses})
	if err := errors.Join(err, packed.Close(), os.MkdirAll(filepath.Dir(l.recordingPath()), 0o750)); err != nil {
		return err
	}
	return os.WriteFile(l.recordingPath(), out.Bytes(), 0o600)
}

// Answer returns the response to a request of this run.
func (r *Recording) ResponseFor(request *builder.Request) (*builder.Response, error) {
	for i, recorded := range r.Requests {
		if reflect.DeepEqual(recorded, request) {
			return r.Responses[i], nil
		}
	}
	return nil, fmt.Errorf("istiod %s was never asked this: %w", r.Istio, errStaleRecording)
}
