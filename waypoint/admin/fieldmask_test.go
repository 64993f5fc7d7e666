package admin

import (
	"testing"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
)

func TestFieldMaskValidity(t *testing.T) {
	listeners, boot := &adminv3.ListenersConfigDump{}, &adminv3.BootstrapConfigDump{}
	for text, want := range map[string][2]bool{ // valid for listeners, valid for bootstrap
		"dynamic_listeners":                  {true, false},
		"dynamic_listeners,static_listeners": {true, false},
		" version_info , static_listeners":   {true, false},
		"dynamic_listeners.name":             {false, false}, // path through a repeated field
		"version_info.x":                     {false, false}, // path into a string
		"bootstrap.node.id,last_updated":     {false, true},
		"bootstrap.node,bootstrap.node.id":   {false, true},
		"bootstrap.node.nothing":             {false, false},
		"bootstrap.node.metadata.fields.x":   {false, false}, // path into a map
		"bootstrap,dynamic_listeners":        {false, false},
	} {
		m := parseFieldMask(text)
		got := [2]bool{
			m.isValidFor(listeners.ProtoReflect().Descriptor()), m.isValidFor(boot.ProtoReflect().Descriptor()),
		}
		if got != want {
			t.Errorf("%q fits %v, want %v", text, got, want)
		}
	}
}
