package istiod

import (
	"testing"

	meshv1alpha1 "istio.io/api/mesh/v1alpha1"
	"istio.io/istio/pkg/util/protomarshal"

	"github.com/gowaypoint/gowaypoint/e2e/policy/istiod/builder"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// replayRecording compares the cases that the recording of a release holds. It does not
// read the corpus, which can therefore change although the release is never built again.
func replayRecording(t *testing.T, release Release) {
	recorded, err := release.LoadRecording()
	testutil.NoError(t, err)
	if len(recorded.Requests) != 3 {
		t.Fatalf("the recording has %d requests, want the three of TestParity", len(recorded.Requests))
	}
	all := recordedBatch(t, recorded.Requests[0])
	raw := recordedBatch(t, recorded.Requests[1])
	mix := recordedBatch(t, recorded.Requests[2])

	differences := newValidationDifferences(release)
	for object, reason := range recorded.Responses[0].Refused {
		alone := TestCase{IndexesOfAppliedPolicies: []int{object}, Mesh: all.cases[0].Mesh, Chain: all.cases[0].Chain}
		if _, err := all.generateFiltersWithoutIstiod(&alone, release.Version); err == nil {
			differences.add("rejected only by istiod", all.policyCorpus[object].String(), reason)
		}
	}
	compareFilterChains(t, release, all, recorded.Responses[0], differences)
	compareFilterChains(t, release, raw, recorded.Responses[1], differences)
	compareFilterChains(t, release, mix, recorded.Responses[2], nil)
	differences.checkGolden(t)
}

// recordedBatch returns the batch from which request was made.
func recordedBatch(t *testing.T, request *builder.Request) *testCaseBatch {
	b := &testCaseBatch{skipValidation: request.Unvalidated}
	for _, text := range request.Objects {
		p := &SamplePolicy{YAML: text}
		testutil.NoError(t, p.parse())
		b.policyCorpus = append(b.policyCorpus, p)
	}

	meshes := map[string]*MeshSettings{}
	for _, c := range request.Cases {
		if meshes[c.Mesh] == nil {
			meshes[c.Mesh] = recordedMesh(t, c.Mesh)
		}
		b.cases = append(b.cases, TestCase{
			IndexesOfAppliedPolicies: c.Objects,
			Mesh:                     meshes[c.Mesh],
			Chain:                    &WaypointFilterChainID{Gateway: c.Gateway, Service: c.Service},
			MultipleAuthzProviders:   c.MultipleProviders,
		})
	}
	return b
}

func recordedMesh(t *testing.T, configYAML string) *MeshSettings {
	config := &meshv1alpha1.MeshConfig{}
	testutil.NoError(t, protomarshal.ApplyYAML(configYAML, config))
	return &MeshSettings{
		RootNamespace:      config.GetRootNamespace(),
		TrustDomain:        config.GetTrustDomain(),
		TrustDomainAliases: config.GetTrustDomainAliases(),
		configYAML:         configYAML,
		extensionProviders: config.GetExtensionProviders(),
	}
}
