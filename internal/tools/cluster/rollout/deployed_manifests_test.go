package rollout

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// releaseSecrets returns a kubectl that lists a Secret of Helm for each manifest.
func releaseSecrets(t *testing.T, manifests ...string) kubectl.Command {
	var items []jsonObject
	for i, manifest := range manifests {
		var record bytes.Buffer
		w := gzip.NewWriter(&record)
		testutil.Must(w.Write([]byte(encodeJSON(jsonObject{"manifest": manifest}))))
		testutil.NoError(t, w.Close())
		items = append(items, jsonObject{
			"metadata": jsonObject{"labels": jsonObject{"version": strconv.Itoa(9 + i)}},
			"data":     jsonObject{"release": base64.StdEncoding.AppendEncode(nil, record.Bytes())},
		})
	}
	return kubectl.Command{"sh", "-c", `printf %s "$0"`, encodeJSON(jsonObject{"items": items})}
}

func TestReadHelmRelease(t *testing.T) {
	const manifest = `---
# Source: shop/templates/config.yaml
kind: ConfigMap
data:
  nested: |
    ---
    # Source: other/templates/a.yaml
    kind: Nested
---
# Source: shop/templates/empty.yaml
# nothing
---
# Source: shop/templates/list.yaml
kind: List
items: [{kind: Service}]
`
	objects, err := readHelmRelease(t.Context(), releaseSecrets(t, manifest), "shop/app")
	testutil.NoError(t, err)
	var kinds []string
	for _, o := range objects {
		kinds = append(kinds, strings.Fields(stringAt(o, "kind"))...)
	}
	if want := []string{"ConfigMap", "List", "Service"}; !slices.Equal(kinds, want) {
		t.Errorf("got the kinds %q, want %q", kinds, want)
	}

	for want, k := range map[string]kubectl.Command{
		"has no Secret":     releaseSecrets(t),
		"is not valid YAML": releaseSecrets(t, "---\n# Source: a\npassword: *hunter2"),
	} {
		_, err := readHelmRelease(t.Context(), k, "shop/app")
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("got error %v, want %q without the password", err, want)
		}
	}
}

// After a timeout, a release has a failed revision beside the deployed one, or alone.
func TestLatestRevisionOfReleaseIsRead(t *testing.T) {
	objects, err := readHelmRelease(t.Context(), releaseSecrets(t, "kind: Old", "kind: New"), "shop/app")
	testutil.NoError(t, err)
	if len(objects) != 1 || objects[0]["kind"] != "New" {
		t.Errorf("got %v, want the object of revision 10", objects)
	}
}

// TestReadPostRenderedRelease has a manifest as Flux and "helm --post-renderer" store it,
// without the comments of Helm.
func TestReadPostRenderedRelease(t *testing.T) {
	for _, manifest := range []string{
		"kind: ConfigMap\ndata:\n  nested: |\n    ---\n    kind: Nested\n---\nkind: Service\n",
		"---\r\nkind: ConfigMap\r\n--- # the label\r\nkind: Service\r\nkind: Service\r\n---",
	} {
		objects, err := readHelmRelease(t.Context(), releaseSecrets(t, manifest), "shop/app")
		testutil.NoError(t, err)
		var kinds []string
		for _, o := range objects {
			kinds = append(kinds, strings.Fields(stringAt(o, "kind"))...)
		}
		if want := []string{"ConfigMap", "Service"}; !slices.Equal(kinds, want) {
			t.Errorf("got the kinds %q from %q, want %q", kinds, manifest, want)
		}
	}
}

func TestReleaseOfFluxIsFoundInEitherNamespace(t *testing.T) {
	service := jsonObject{"kind": "Service", "metadata": jsonObject{
		"name":      "cart",
		"namespace": "shop",
		"labels": jsonObject{
			useWaypointLabel:                   "own",
			"helm.toolkit.fluxcd.io/name":      "app",
			"helm.toolkit.fluxcd.io/namespace": "flux-system",
		},
		"annotations": jsonObject{helmReleaseAnnotation: "shop-app", helmNamespaceAnnotation: "shop"},
	}}
	live := objectSet{"Service shop/cart": service}.object("Service shop/cart")
	for _, stored := range []string{"shop/shop-app", "flux-system/shop-app"} {
		sn := &Snapshot{readRelease: func(release string) ([]jsonObject, error) {
			if release != stored {
				return nil, errNoPermission
			}
			return []jsonObject{service}, nil
		}}
		got, err := sn.manifestWaypoints(live)
		if want := []string{"shop/own"}; err != nil || !slices.Equal(got, want) {
			t.Errorf("with the release %s, got %q and the error %v, want %q", stored, got, err, want)
		}
	}
}
