package peermetadata

import (
	"reflect"
	"strings"
	"testing"
)

// FuzzBaggage verifies that each value that can become a metric label is short
// and comes from one member of the header.
func FuzzBaggage(f *testing.F) {
	f.Add("k8s.deployment.name=cart, service.name=cart,app.version=v1,k8s.namespace.name=shop")
	f.Add("cloud.region=" + strings.Repeat("a", maxValueLen+1))
	f.Fuzz(func(t *testing.T, baggage string) {
		peer := ParseBaggage(baggage)
		if peer == nil {
			return
		}
		for field, value := range reflect.ValueOf(*peer).Fields() {
			if value.Kind() != reflect.String {
				continue
			}
			got := value.String()
			if len(got) > maxValueLen || strings.Contains(got, ",") || !strings.Contains(baggage, got) {
				t.Errorf("ParseBaggage(%q).%s = %q", baggage, field.Name, got)
			}
		}
	})
}
