package manifest

import "testing"

func TestFileInNoVariantIsReported(t *testing.T) {
	all := []OverlayManifests{
		{Set: &Set{Files: map[string]InputFile{"a.yaml": {Deployed: true}}}},
		{Set: &Set{Files: map[string]InputFile{"b.yaml": {Deployed: true}}}},
	}
	reportFilesInNoVariant(all, map[string]bool{"a.yaml": true, "b.yaml": true, "c.yaml": true})
	for i, v := range all {
		if len(v.OpaqueInputs) != 1 || v.OpaqueInputs[0].File != "c.yaml" {
			t.Errorf("variant %d reports %v, want only c.yaml", i, v.OpaqueInputs)
		}
	}
}
