package apifields

import (
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	mesh "istio.io/api/mesh/v1alpha1"
	networking "istio.io/api/networking/v1alpha3"
	security "istio.io/api/security/v1beta1"
	telemetry "istio.io/api/telemetry/v1alpha1"
	gateway "sigs.k8s.io/gateway-api/apis/v1"
)

// An apiSchema describes the structure of a configuration API.
// schema[message][field] is the name of the field's message type, or "" if the
// field is a scalar. Fields are named as they are in YAML.
type apiSchema map[string]map[string]string

// kindToProtoMessageName maps each kind of resource to the message of its spec.
type kindToProtoMessageName map[string]string

// loadAPI returns the fields of the Istio and Gateway API messages, and the
// name of the spec message for each kind of resource.
func loadAPI() (apiSchema, kindToProtoMessageName) {
	a, r := apiSchema{}, kindToProtoMessageName{}
	for _, m := range []proto.Message{
		&networking.VirtualService{}, &networking.DestinationRule{}, &networking.ServiceEntry{},
		&networking.WorkloadEntry{},
		&telemetry.Telemetry{}, &security.RequestAuthentication{}, &security.AuthorizationPolicy{}, &mesh.MeshConfig{},
	} {
		d := m.ProtoReflect().Descriptor()
		r[string(d.Name())] = a.addMessage(d)
	}
	for kind, spec := range map[string]any{
		"HTTPRoute": gateway.HTTPRouteSpec{}, "GRPCRoute": gateway.GRPCRouteSpec{},
		"TCPRoute": gateway.TCPRouteSpec{}, "TLSRoute": gateway.TLSRouteSpec{},
		"BackendTLSPolicy": gateway.BackendTLSPolicySpec{},
	} {
		r[kind] = a.addGatewayAPIType(reflect.TypeOf(spec))
	}
	return a, r
}

// addMessage adds an Istio message, such as networking.HTTPRetry, and returns
// its name. Well-known types count as scalars.
func (a apiSchema) addMessage(d protoreflect.MessageDescriptor) string {
	if d == nil || !strings.HasPrefix(string(d.FullName()), "istio.") {
		return ""
	}
	parts := strings.Split(string(d.FullName()), ".")
	name := strings.Join(slices.Delete(parts, 2, 3)[1:], ".") // drop "istio" and the version
	if a[name] == nil {
		a[name] = map[string]string{}
		for i := range d.Fields().Len() {
			f := d.Fields().Get(i)
			value := f
			if f.IsMap() {
				value = f.MapValue()
			}
			if a[name][f.JSONName()] = a.addMessage(value.Message()); f.IsMap() && a[name][f.JSONName()] != "" {
				a[name][f.JSONName()] = mapFieldTypePrefix + a[name][f.JSONName()]
			}
		}
	}
	return name
}

// mapFieldTypePrefix precedes the message name of a field that is a map.
const mapFieldTypePrefix = "map of "

// addGatewayAPIType adds the fields of the Gateway API Go type t to the schema,
// and returns the name under which the type is recorded.
func (a apiSchema) addGatewayAPIType(t reflect.Type) string {
	for t.Kind() == reflect.Pointer || t.Kind() == reflect.Slice {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return ""
	}
	name := "gateway." + t.Name()
	if a[name] == nil {
		a[name] = map[string]string{}
		for _, f := range reflect.VisibleFields(t) {
			if key, _, _ := strings.Cut(f.Tag.Get("json"), ","); key != "" {
				a[name][key] = a.addGatewayAPIType(f.Type)
			}
		}
	}
	return name
}

// collectPopulatedFields adds to the map found every API field that is set in
// value. The value is the decoded YAML of the named protobuf message.
func (a apiSchema) collectPopulatedFields(message string, value any, found map[string]bool) {
	switch v := value.(type) {
	case []any:
		for _, item := range v {
			a.collectPopulatedFields(message, item, found)
		}
	case map[string]any:
		element, isMap := strings.CutPrefix(message, mapFieldTypePrefix)
		for key, item := range v {
			if isMap {
				a.collectPopulatedFields(element, item, found)
			} else if child, ok := a[message][key]; ok {
				found[message+"."+key] = true
				a.collectPopulatedFields(child, item, found)
			}
		}
	}
}
