package rollout

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/kustomize"
)

// An overlay is a kustomization that starts as the one in the guide.
type overlay struct {
	t             *testing.T
	dir           string
	kustomization jsonObject
	// The guide's patches are examples of edits, and then the entries that stay last.
	examples, last []any
	patches        []any
}

// newOverlay returns an overlay of the manifests. namespaceIn says where the base
// sets their namespace: in "nothing", the "manifests" or its "kustomization".
func newOverlay(t *testing.T, manifests objectSet, namespaceIn string) *overlay {
	o := &overlay{t: t, dir: t.TempDir()}
	guide := testutil.ReadFile(t, "../../../../docs/guides/service-account-waypoint.md")
	example := regexp.MustCompile("(?s)```yaml\n(# prod/kustomization.yaml\n.*?)```").FindStringSubmatch(guide)
	if example == nil {
		t.Fatal("the guide has no kustomization")
	}
	testutil.NoError(t, yaml.Unmarshal([]byte(example[1]), &o.kustomization))
	for _, patch := range listAt(o.kustomization, "patches") {
		if stringAt(patch, "path") != "" {
			o.examples = append(o.examples, patch)
		} else {
			o.last = append(o.last, patch)
		}
	}

	var base strings.Builder
	for _, manifest := range manifests {
		if namespaceIn != "manifests" {
			manifest = withField(manifest, "metadata|namespace", "null")
		}
		base.WriteString("---\n" + encodeYAML(manifest))
	}
	o.write("base/all.yaml", base.String())
	if namespaceIn == "kustomization" {
		o.write("base/kustomization.yaml", "namespace: shop\nresources: [all.yaml]\n")
	} else {
		o.write("base/kustomization.yaml", "resources: [all.yaml]\n")
	}
	return o
}

func (o *overlay) write(name, text string) {
	path := filepath.Join(o.dir, name)
	testutil.NoError(o.t, os.MkdirAll(filepath.Dir(path), 0o700))
	testutil.NoError(o.t, os.WriteFile(path, []byte(text), 0o600))
}

// commit adds the commit with the given number, and returns what the overlay then builds.
func (o *overlay) commit(number int, c *Commit) objectSet {
	o.write("prod/cart-waypoint.yaml", c.Gateway)
	for _, edit := range c.Edits {
		patch := newKubeObject(edit.decodePatch())
		name := strings.ToLower(fmt.Sprintf("%d-%s-%s.yaml", number, patch.Kind, patch.Metadata.Name))
		o.write("prod/"+name, edit.Patch)
		o.patches = append(o.patches, jsonObject{"path": name, "target": jsonObject{"kind": patch.Kind, "name": patch.Metadata.Name}})
	}
	o.kustomization["patches"] = slices.Concat(o.patches, o.last)
	o.write("prod/kustomization.yaml", encodeYAML(o.kustomization))

	output, err := kustomize.Build(filepath.Join(o.dir, "prod"))
	testutil.NoError(o.t, err)
	built := objectSet{}
	for document := range strings.SplitSeq(string(output), "\n---\n") {
		var manifest jsonObject
		testutil.NoError(o.t, yaml.Unmarshal([]byte(document), &manifest))
		built[newKubeObject(manifest).key()] = manifest
	}
	return built
}

// TestGuideKustomizationTakesEveryEdit moves a Service and moves it back. It is not
// parallel, because a build redirects standard error.
func TestGuideKustomizationTakesEveryEdit(t *testing.T) {
	for _, namespaceIn := range []string{"nothing", "manifests", "kustomization"} {
		t.Run(namespaceIn, func(t *testing.T) {
			c := newCommitCase(t, flux, "namespace")
			c.write(flux, "patch AuthorizationPolicy shop/read {spec: {%s}}", getAtGateway)
			o := newOverlay(t, c.sync().manifests, namespaceIn)

			number := 0
			for _, command := range []string{"apply cart-waypoint cart 100", "canary cart-waypoint cart 0"} {
				for commit := c.nextCommit(command, "1.31.0"); commit.Left > 0; commit = c.nextCommit(command, "1.31.0") {
					number++
					c.commitAndDeploy(flux, "cart-waypoint", commit)
					built := o.commit(number, commit)
					for _, key := range []string{"Service shop/cart", "AuthorizationPolicy shop/read", "Gateway shop/cart-waypoint"} {
						expectSameFields(t, key, built, c.manifests)
					}
				}
			}

			got, want := encodeJSON(o.examples), encodeJSON(o.patches[:3])
			if got != want {
				t.Errorf("the guide lists the patches %s, want those of the first two commits: %s", got, want)
			}
		})
	}
}

func TestGuideKustomizationRemovesEveryField(t *testing.T) {
	const key = "Service shop/cart"
	c := newCommitCase(t, flux, "services")
	o := newOverlay(t, c.manifests, "nothing")
	removal := jsonObject{"metadata": new(kubeObject).waypointMetadata()}
	edit := newManifestChange(c.manifests.object(key), removal)

	built := o.commit(1, &Commit{Edits: []ManifestChange{edit}})
	expectSameFields(t, key, built, objectSet{key: mergePatch(c.manifests[key], removal)})
}

func expectSameFields(t *testing.T, key string, got, want objectSet) {
	t.Helper()
	if !maps.Equal(fieldsOf(got, key), fieldsOf(want, key)) {
		t.Fatalf("the overlay builds %s, want %s", encodeJSON(got[key]), encodeJSON(want[key]))
	}
}
