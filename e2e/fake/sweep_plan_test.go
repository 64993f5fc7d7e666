//go:build envoy && sweep

package fake

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	meshconfig "istio.io/api/mesh/v1alpha1"
	"istio.io/istio/pilot/pkg/config/kube/crd"
	crdschema "istio.io/istio/pkg/config/crd"
	"istio.io/istio/pkg/config/mesh"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A variant is one object, or the MeshConfig, before and after an edit.
type variant struct{ id, kind, before, after string }

// excludedEdits matches an edit that crashes istiod, one that crashes Envoy, and
// those that could name an image in a public registry.
var excludedEdits = regexp.MustCompile(`httpService\.http omitted|maglev\.tableSize=1\b|\.url=`)

// maxAttempts limits the number of seeds in which a rejected edit is tried.
const maxAttempts = 4

// A sweepPlanner finds the edits that Istio accepts.
type sweepPlanner struct {
	t        *testing.T
	schema   *crdschema.Validator
	selected *regexp.Regexp
	planned  map[string]bool // by ID and by the editor's key
	attempts map[string]int  // by key
}

// planSweep returns the seeds with the variants whose IDs match selected.
func planSweep(t *testing.T, selected *regexp.Regexp) []*seed {
	out := testutil.Must(exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "istio.io/istio").Output())
	dir := strings.TrimSpace(string(out))
	schema := testutil.Must(crdschema.NewValidatorFromFilesWithOptions([]string{
		dir + "/tests/integration/pilot/testdata/gateway-api-crd.yaml",
		dir + "/manifests/charts/base/files/crd-all.gen.yaml",
	}, crdschema.WithoutCRDValidation()))
	p := &sweepPlanner{t, schema, selected, map[string]bool{}, map[string]int{}}
	seeds, files := sweepSeeds(), &Mesh{T: t}
	for _, addFields := range []bool{false, true} {
		for _, s := range seeds {
			s.manifests = files.expandPlaceholders(s.manifests)
			var meshConfig object
			testutil.NoError(t, yaml.Unmarshal([]byte(s.meshConfig), &meshConfig))
			p.addEdits(s, "MeshConfig", meshConfig, meshConfig, addFields)
			for _, o := range testutil.Must(new(manifestSet).parse(s.manifests)) {
				if spec, _ := o.Object["spec"].(object); o.GetAPIVersion() != "v1" && o.GetKind() != "Gateway" {
					p.addEdits(s, o.GetKind(), o.Object, spec, addFields)
				}
			}
		}
	}
	for _, h := range templates {
		seeds = append(seeds, p.expand(h))
	}
	return seeds
}

// addEdits adds the edits of spec, which is a part of root, to s.
func (p *sweepPlanner) addEdits(s *seed, kind string, root, spec object, addFields bool) {
	if len(spec) == 0 {
		return
	}
	before, md, err := p.admit(kind, toJSON(root))
	if err != nil {
		return // some fixtures contain a mistake on purpose
	}
	editor{addFields, func(key, tier, edit string) {
		id := tier + " " + edit
		if p.planned[key] || p.planned[id] || p.attempts[key] == maxAttempts ||
			excludedEdits.MatchString(id) || !p.selected.MatchString(id) {
			return
		}
		p.attempts[key]++
		if after, _, err := p.admit(kind, toJSON(root)); err == nil {
			p.planned[key] = true
			p.planned[id] = true
			s.variants = append(s.variants, variant{id, kind, before, after})
		}
	}}.message(spec, md, kind, 0)
}

func (p *sweepPlanner) expand(h template) *seed {
	s := &seed{name: h.kind + "-" + h.name, fixture: &fixture{}}
	before, _, err := p.admit(h.kind, h.with(h.values[0]))
	testutil.NoError(p.t, err)
	if h.kind != "MeshConfig" {
		s.manifests = before
	}
	for _, value := range h.values[1:] {
		id := "template " + h.kind + " " + h.name + "=" + value
		if after, _, err := p.admit(h.kind, h.with(value)); err == nil && p.selected.MatchString(id) {
			s.variants = append(s.variants, variant{id, h.kind, before, after})
		}
	}
	return s
}

// admit returns text as the API server would store it. For an Istio resource, it
// also returns the descriptor of the spec.
func (p *sweepPlanner) admit(kind, text string) (_ string, md protoreflect.MessageDescriptor, err error) {
	defer func() {
		if v := recover(); v != nil {
			err = fmt.Errorf("validation panics: %v", v)
		}
	}()
	if kind == "MeshConfig" {
		_, err := mesh.ApplyMeshConfigDefaults(text)
		return text, (&meshconfig.MeshConfig{}).ProtoReflect().Descriptor(), err
	}
	o := &unstructured.Unstructured{}
	testutil.NoError(p.t, o.UnmarshalJSON([]byte(text)))
	if strings.Contains(o.GetAPIVersion(), "istio.io") {
		configs, _, err := crd.ParseInputs(text)
		if err != nil {
			return "", nil, err
		}
		md = configs[0].Spec.(proto.Message).ProtoReflect().Descriptor()
	}
	err = p.schema.ValidateCustomResource(o)
	return toJSON(o.Object), md, err
}
