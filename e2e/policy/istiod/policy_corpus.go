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

func (p *SamplePolicy) String() string { return p.Namespace + "/" + p.Name }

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
			p := &SamplePolicy{FileBaseName: strings.TrimSuffix(filepath.Base(file), ".yaml"), YAML: text}
			if err := p.parse(); err != nil {
				return nil, fmt.Errorf("%s: %w\n%s", file, err, text)
			}
			if first, twice := seen[p.Kind+p.String()]; twice {
				return nil, fmt.Errorf("%s is defined in both %s and %s", p, first, file)
			}
			seen[p.Kind+p.String()] = file
			out = append(out, p)
		}
	}
	if len(out) == 0 {
		return nil, errors.New("no corpus in " + dir)
	}
	return out, nil
}

// parse fills in the fields of p from p.YAML. An error in the object's spec is
// stored in p.SpecErr and not returned.
func (p *SamplePolicy) parse() error {
	var object struct {
		APIVersion, Kind string
		Metadata         struct {
			Namespace, Name string
			Annotations     map[string]string
		}
		Spec json.RawMessage
	}
	if err := yaml.UnmarshalStrict([]byte(p.YAML), &object); err != nil {
		return err
	}
	if object.APIVersion != "security.istio.io/v1" && object.APIVersion != "security.istio.io/v1beta1" {
		return errors.New(object.APIVersion)
	}
	p.Kind = object.Kind
	p.Namespace = object.Metadata.Namespace
	p.Name = object.Metadata.Name
	p.Annotations = object.Metadata.Annotations
	if p.Name == "" || p.Namespace == "" {
		return errors.New("the object lacks a name or a namespace")
	}
	specs := map[string]proto.Message{
		"AuthorizationPolicy":   &securityv1beta1.AuthorizationPolicy{},
		"RequestAuthentication": &securityv1beta1.RequestAuthentication{},
	}
	spec := specs[p.Kind]
	if spec == nil {
		return errors.New(p.Kind)
	}
	if len(object.Spec) > 0 {
		p.SpecErr = protojson.Unmarshal(object.Spec, spec)
	}
	if p.SpecErr == nil {
		p.Spec = spec
	}
	return nil
}

func (p *SamplePolicy) asPolicy() istio.Policy {
	return istio.Policy{
		Namespace:   p.Namespace,
		Name:        p.Name,
		Annotations: p.Annotations,
		Spec:        p.Spec.(*securityv1beta1.AuthorizationPolicy),
	}
}

func (p *SamplePolicy) asRequestAuthentication() istio.RequestAuthentication {
	return istio.RequestAuthentication{
		Namespace: p.Namespace,
		Name:      p.Name,
		Spec:      p.Spec.(*securityv1beta1.RequestAuthentication),
	}
}
