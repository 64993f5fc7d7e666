//go:build istio124

package builder

import (
	"istio.io/istio/pilot/pkg/config/memory"
	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/config/schema/collections"
)

type watcher = mesh.Watcher

func multipleProviders(bool) {} // 1.24 supports at most one provider

// newStore returns a configuration store that does not validate objects again.
func newStore() (s model.ConfigStore, stop func()) {
	return memory.MakeSkipValidation(collections.Pilot), func() {}
}
