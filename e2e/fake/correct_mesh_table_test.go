package fake

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// correctMeshesPath is the table of meshes. Its description explains the format.
const correctMeshesPath = "testdata/correct/meshes.txt"

// A correctMesh is an entry of the table.
type correctMesh struct {
	golden.Archive
	// parent is the entry that this one extends. The root holds the sections before
	// the first entry.
	parent *correctMesh
}

func readCorrectMeshes(t *testing.T) map[string]*correctMesh {
	file := golden.ParseShort(testutil.ReadFile(t, correctMeshesPath))
	meshes := map[string]*correctMesh{}
	root := &correctMesh{}
	current := root
	for _, s := range file.Sections {
		heading, startsEntry := strings.CutPrefix(s.Name, "MESH ")
		if !startsEntry {
			current.Sections = append(current.Sections, s)
			continue
		}
		current = &correctMesh{Archive: golden.Archive{Description: s.Text}, parent: root}
		name, parent, extends := strings.Cut(heading, " extends ")
		if extends {
			current.parent = meshes[parent]
		}
		if meshes[name] != nil || current.parent == nil {
			t.Fatalf("%s:%d: got %q, want a new name that extends nothing or an earlier mesh", correctMeshesPath, s.Line, heading)
		}
		meshes[name] = current
	}
	return meshes
}

// sections returns the text of a section in each ancestor of c, and then in c.
func (c *correctMesh) sections(name string) []string {
	if c == nil {
		return nil
	}
	return append(c.parent.sections(name), c.Text(name))
}

// value returns the joined sections with the given name.
func (c *correctMesh) value(name string) string {
	return strings.TrimSpace(strings.Join(c.sections(name), ""))
}

// manifests is like sections, but fills in the variables.
func (c *correctMesh) manifests(name string) (all []string) {
	proxyImage := "registry.example/gowaypoint/waypoint:0.1.0"
	annotations := "{sidecar.istio.io/proxyImage: '" + proxyImage + "'}"
	if isTestingRealEnvoy() {
		proxyImage = "registry.example/istio/proxyv2:1.32.0"
		annotations = "{}"
	}
	variables := strings.NewReplacer("$PROXY_IMAGE", proxyImage, "$GATEWAY_ANNOTATIONS", annotations, "$JWKS", c.value("jwks"))
	for _, text := range c.sections(name) {
		all = append(all, variables.Replace(text))
	}
	return all
}

// meshConfigMap returns istiod's ConfigMap, which the team keeps with its manifests.
func (c *correctMesh) meshConfigMap() string {
	return fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: %q}}",
		c.value("mesh"))
}

// claimsOf returns the claims of a JWT.
func claimsOf(t *testing.T, token string) (claims map[string]any) {
	payload, err := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
	testutil.NoError(t, err)
	testutil.NoError(t, json.Unmarshal(payload, &claims))
	return claims
}
