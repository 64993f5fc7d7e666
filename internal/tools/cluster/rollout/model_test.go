package rollout

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestModelKeepsConnectionSettings(t *testing.T) {
	sn := twoWaypoints(t, nil)
	sn.istio.MeshConfigMap = []byte(`{"data":{"mesh":"defaultConfig: {connectionSettings: {httpMergeSlashes: true}}"}}`)
	set := testutil.Must(sn.model(sn.objects(), waypointRef{}, otherSide))
	if paths := testutil.Must(set.PathOptions()); !paths.MergeSlashes {
		t.Errorf("the path options are %+v, want merged slashes", paths)
	}
}
