package config

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tcpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/tcp_proxy/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"
)

func findMessageDescriptor(t *testing.T, message string) protoreflect.MessageDescriptor {
	t.Helper()
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(message))
	if err != nil {
		t.Errorf("FindDescriptorByName(%q) failed: %v", message, err)
		return nil
	}
	return d.(protoreflect.MessageDescriptor)
}

// TestFieldTableNamesExistingFields verifies that every xDS field and enum
// value in the field support table, fields.txt, exists in the protobuf API.
func TestFieldTableNamesExistingFields(t *testing.T) {
	tab := xdsfields.Load()
	for _, path := range slices.Sorted(maps.Keys(tab.Rules)) {
		if strings.HasPrefix(path, "struct:") {
			continue // a TypedStruct has no descriptor
		}
		i := strings.LastIndexByte(path, '.')
		d := findMessageDescriptor(t, path[:i])
		if d == nil {
			continue
		}
		fd := d.Fields().ByName(protoreflect.Name(path[i+1:]))
		if fd == nil {
			t.Errorf("%s: no such field", path)
			continue
		}
		for value := range tab.Rules[path].Overrides {
			if fd.Kind() == protoreflect.EnumKind && fd.Enum().Values().ByName(protoreflect.Name(value)) == nil {
				t.Errorf("%s = %s: no such value", path, value)
			}
		}
	}
}

// TestFieldTableCoversReachableMessages verifies that the xDS field support
// table, fields.txt, has a section for every message type that a supported
// field contains. The fields of nested messages are classified individually
// too.
func TestFieldTableCoversReachableMessages(t *testing.T) {
	tab := xdsfields.Load()
	for message := range tab.MessageTypes {
		if strings.HasPrefix(message, "struct:") {
			continue
		}
		d := findMessageDescriptor(t, message)
		if d == nil {
			continue
		}
		for i := range d.Fields().Len() {
			fd := d.Fields().Get(i)
			r := tab.Rules[message+"."+string(fd.Name())]
			if r == nil || r.SupportLevel != xdsfields.Supported || r.Nested {
				continue
			}
			below := fd.Message()
			if fd.IsMap() {
				below = fd.MapValue().Message()
			}
			if below == nil || below.ParentFile().Package() == "google.protobuf" ||
				tab.MessageTypes[string(below.FullName())] {
				continue
			}
			t.Errorf("%s is supported, but the table has no section [%s]", r.Path, below.FullName())
		}
	}
}

// TestFieldTableNamesExistingIdentifiers verifies that the code location of
// each supported field in fields.txt exists, so that renaming or removing code
// forces an update of the table.
func TestFieldTableNamesExistingIdentifiers(t *testing.T) {
	known := map[string]map[string]bool{
		"config": declaredIdentifiers(t, "."), "compiled": declaredIdentifiers(t, "../compiled"),
		"route": declaredIdentifiers(t, "../route"),
	}
	tab := xdsfields.Load()
	for _, path := range slices.Sorted(maps.Keys(tab.Rules)) {
		r := tab.Rules[path]
		if r.SupportLevel != xdsfields.Supported {
			continue
		}
		where, _, _ := strings.Cut(r.Reason, ":")
		where, _, _ = strings.Cut(where, " + ")
		switch where {
		case "filter", "telemetry", "identity", "fields":
			continue // a package; checked by another test
		}
		pkg, name, ok := strings.Cut(where, ".")
		if !ok || known[pkg] == nil || !known[pkg][name] {
			t.Errorf("%s: %q is no identifier of config, compiled or route", path, where)
		}
	}
}

// declaredIdentifiers returns the names of the types, functions and methods of
// the package in dir, and its struct fields as Type.Field.
func declaredIdentifiers(t *testing.T, dir string) map[string]bool {
	t.Helper()
	out := map[string]bool{}
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	testutil.NoError(t, err)
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		testutil.NoError(t, err)
		for _, decl := range f.Decls {
			switch x := decl.(type) {
			case *ast.FuncDecl:
				out[x.Name.Name] = true
			case *ast.GenDecl:
				for _, s := range x.Specs {
					if ts, ok := s.(*ast.TypeSpec); ok {
						collectTypeAndFieldNames(ts, out)
					}
				}
			}
		}
	}
	return out
}

func collectTypeAndFieldNames(ts *ast.TypeSpec, out map[string]bool) {
	out[ts.Name.Name] = true
	st, ok := ts.Type.(*ast.StructType)
	if !ok {
		return
	}
	for _, f := range st.Fields.List {
		for _, n := range f.Names {
			out[ts.Name.Name+"."+n.Name] = true
		}
	}
}

func TestUnsupportedTunnelHeaderIsReported(t *testing.T) {
	const path = "envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy.TunnelingConfig.headers_to_add"
	for value, want := range map[string]xdsfields.SupportLevel{
		"waypoint": xdsfields.Supported,
		"%FILTER_STATE(istio.double_hbone.hbone_target_address:PLAIN)%": xdsfields.Supported,
		"%FILTER_STATE(io.istio.baggage:PLAIN)%":                        xdsfields.Supported,
		"%FILTER_STATE(my.own:PLAIN)%":                                  xdsfields.IgnoredAndReported,
	} {
		m := &tcpv3.TcpProxy{TunnelingConfig: &tcpv3.TcpProxy_TunnelingConfig{HeadersToAdd: []*corev3.HeaderValueOption{
			{Header: &corev3.HeaderValue{Key: "plain", Value: "x"}},
			{Header: &corev3.HeaderValue{Key: "baggage", Value: value}}}}}
		got := xdsfields.Supported
		for _, f := range newFieldCounter().countFields(newAnyDecoder(), m).unsupportedFields {
			if strings.HasPrefix(f.Path, path) {
				got = f.SupportLevel
			}
		}
		if got != want {
			t.Errorf("class of %s = %v, want %v", value, got, want)
		}
	}
}

func TestOptionalSettingsExist(t *testing.T) {
	packages := ""
	for file := range protoregistry.GlobalFiles.RangeFiles {
		packages += " " + string(file.Package())
	}
	for name := range xdsfields.Load().Optional {
		_, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
		if err != nil && !strings.Contains(packages, " "+string(name)+".") {
			t.Errorf("%s: no such field, message or package", name)
		}
	}
}
