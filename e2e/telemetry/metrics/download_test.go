package metrics

import (
	"encoding/json"
	"errors"
	"os/exec"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// istioDir returns the module cache directory of the Istio version that this
// module requires, downloading it if necessary.
func istioDir(t *testing.T) string {
	t.Helper()
	dir, err := istioModuleDirOnce()
	testutil.NoError(t, err)
	return dir
}

var istioModuleDirOnce = sync.OnceValues(func() (string, error) {
	out, err := exec.Command("go", "mod", "download", "-json", "istio.io/istio").Output()
	var module struct{ Dir, Error string }
	if err := errors.Join(err, json.Unmarshal(out, &module)); err != nil {
		return "", errors.Join(err, errors.New(module.Error))
	}
	return module.Dir, nil
})
