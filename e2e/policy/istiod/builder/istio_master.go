//go:build !istio127 && !istio124

package builder

import (
	"istio.io/istio/pilot/pkg/config/memory"
	"istio.io/istio/pilot/pkg/features"
	"istio.io/istio/pilot/pkg/model"
	"istio.io/istio/pkg/config/schema/collections"
)

type watcher = model.Watcher

func multipleProviders(on bool) { features.EnableMultipleCustomAuthzProviders = on }

// newStore returns an in-memory store for Istio configuration objects, with
// validation disabled. Call stop to shut down the store's goroutines.
func newStore() (s model.ConfigStore, stop func()) {
	controller, done := memory.NewController(collections.Pilot, true), make(chan struct{})
	go controller.Run(done)
	return controller, func() { close(done) }
}
