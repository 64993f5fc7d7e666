package istiod

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
	"sigs.k8s.io/yaml"
)

// A SamplePolicy is one AuthorizationPolicy or RequestAuthentication from the
// corpus, which is the set of sample policies in testdata/corpus.
type SamplePolicy struct {
	// FileBaseName is the name of the entry's file without its extension.
	FileBaseName string
	// YAML is the source of the object.
	YAML string

	Kind, Namespace, Name string
	Annotations           map[string]string
	// Spec is the parsed spec. It is nil if SpecErr is non-nil.
	Spec    proto.Message
	SpecErr error
}

func (e *SamplePolicy) String() string { return e.Namespace + "/" + e.Name }

// ReadSamplePolicies reads the objects from all YAML files in dir, in file name
// order.
func ReadSamplePolicies(dir string) ([]*SamplePolicy, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.yaml"))
	if err != nil {
		return nil, err
	}
	var out []*SamplePolicy
	seen := map[string]string{}
	for _, file := range files {
		raw, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		// Everything before the first separator is the file's header comment.
		_, documents, _ := strings.Cut(string(raw), "---\n")
		for text := range strings.SplitSeq(documents, "\n---\n") {
			e := &SamplePolicy{FileBaseName: strings.TrimSuffix(filepath.Base(file), ".yaml"), YAML: text}
			if err := e.parse(); err != nil {
				return nil, fmt.Errorf("%s: %w\n%s", file, err, text)
			}
			if first, twice := seen[e.Kind+e.String()]; twice {
				return nil, fmt.Errorf("%s is in %s and in %s", e, first, file)
			}
			seen[e.Kind+e.String()] = file
			out = append(out, e)
		}
	}
	if len(out) == 0 {
		return nil, errors.New("no corpus in " + dir)
	}
	return out, nil
}

// parse fills in the fields of e from e.YAML. An error in the object's spec is
// stored in e.SpecErr and not returned.
func (e *SamplePolicy) parse() error {
	var object struct {
		APIVersion, Kind string
		Metadata         struct {
			Namespace, Name string
			Annotations     map[string]string
		}
		Spec json.RawMessage
	}
	if err := yaml.UnmarshalStrict([]byte(e.YAML), &object); err != nil {
		return err
	}
	if object.APIVersion != "security.istio.io/v1" && object.APIVersion != "security.istio.io/v1beta1" {
		return errors.New(object.APIVersion)
	}
	e.Kind, e.Namespace, e.Name, e.Annotations = object.Kind, object.Metadata.Namespace, object.Metadata.Name,
		object.Metadata.Annotations
	if e.Name == "" || e.Namespace == "" {
		return errors.New("no name or no namespace")
	}
	specs := map[string]proto.Message{
		"AuthorizationPolicy":   &securityv1beta1.AuthorizationPolicy{},
		"RequestAuthentication": &securityv1beta1.RequestAuthentication{},
	}
	spec := specs[e.Kind]
	if spec == nil {
		return errors.New(e.Kind)
	}
	if len(object.Spec) > 0 {
		e.SpecErr = protojson.Unmarshal(object.Spec, spec)
	}
	if e.SpecErr == nil {
		e.Spec = spec
	}
	return nil
}

func (e *SamplePolicy) asPolicy() istio.Policy {
	return istio.Policy{
		Namespace: e.Namespace, Name: e.Name, Annotations: e.Annotations,
		Spec: e.Spec.(*securityv1beta1.AuthorizationPolicy),
	}
}

func (e *SamplePolicy) asRequestAuthentication() istio.RequestAuthentication {
	return istio.RequestAuthentication{
		Namespace: e.Namespace, Name: e.Name, Spec: e.Spec.(*securityv1beta1.RequestAuthentication),
	}
}
