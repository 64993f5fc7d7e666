package metrics

import (
	"fmt"
	"runtime"
	"testing"
	"time"

	"istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDeletedOverridesAreForgotten(t *testing.T) {
	m := NewMesh(MeshOptions{})
	compile := func(value int) *Chain {
		dimensions := map[string]string{"tag": fmt.Sprintf("'%d'", value)}
		chain, _ := m.Chain(&stats.PluginConfig{Metrics: []*stats.MetricConfig{{Dimensions: dimensions}}})
		return chain
	}
	inUse := compile(0)
	for i := range 100 {
		compile(i)
	}
	testutil.Eventually(t, "only the configuration in use to remain", func() error {
		runtime.GC()
		m.mu.Lock()
		defer m.mu.Unlock()
		m.removeIdleLocked(time.Now(), time.Hour)
		if n := len(m.statsConfigs); n != 1 {
			return fmt.Errorf("%d remain", n)
		}
		return nil
	})
	if compile(0).config != inUse.config {
		t.Error("equal configurations are no longer shared")
	}
}
