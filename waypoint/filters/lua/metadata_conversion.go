package lua

import (
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// metadataValueToLua converts a metadata value to a Lua value.
func metadataValueToLua(t *vm.Thread, v *structpb.Value) vm.Value {
	t.CheckTime()
	switch k := v.GetKind().(type) {
	case *structpb.Value_StringValue:
		return t.String(k.StringValue)
	case *structpb.Value_NumberValue:
		return vm.NumberValue(k.NumberValue)
	case *structpb.Value_BoolValue:
		return vm.Bool(k.BoolValue)
	case *structpb.Value_StructValue:
		return structToLua(t, k.StructValue)
	case *structpb.Value_ListValue:
		list := t.NewTable(len(k.ListValue.GetValues()), 0)
		for i, element := range k.ListValue.GetValues() {
			t.RawSet(list, vm.Int(i+1), metadataValueToLua(t, element))
		}
		return list.Value()
	}
	return vm.Value{}
}

func structToLua(t *vm.Thread, s *structpb.Struct) vm.Value {
	if s == nil {
		return vm.Value{}
	}
	table := t.NewTable(0, len(s.GetFields()))
	for name, v := range s.GetFields() {
		t.SetField(table, name, metadataValueToLua(t, v))
	}
	return table.Value()
}

const (
	// maxMetadataNesting is the maximum depth of metadata, which is the depth
	// that protobuf decoders accept. It also stops the conversion of a table
	// that contains itself.
	maxMetadataNesting = 100
	// valueOverheadBytes is the memory that one metadata value uses in addition
	// to its string contents, in bytes.
	valueOverheadBytes = 128
)

// A metadataConverter converts Lua values to metadata and adds up the memory of
// the result.
type metadataConverter struct {
	thread      *vm.Thread
	resultBytes int
}

// convert converts v, which is nested depth levels deep, to a metadata value. A
// table with the keys 1, 2, 3 and so on becomes a list.
func (c *metadataConverter) convert(v vm.Value, depth int) *structpb.Value {
	if depth > maxMetadataNesting {
		abortScriptf("metadata is nested more than %d levels deep", maxMetadataNesting)
	}
	c.charge(valueOverheadBytes)
	switch v.Kind() {
	case vm.KindNil:
		return structpb.NewNullValue()
	case vm.KindFalse, vm.KindTrue:
		return structpb.NewBoolValue(v.Truthy())
	case vm.KindNumber:
		n, _ := v.Float()
		return structpb.NewNumberValue(n)
	case vm.KindString:
		return structpb.NewStringValue(c.convertString(v))
	case vm.KindTable:
		return c.convertTable(v.Table(), depth+1)
	}
	c.thread.Errorf("unexpected type '%s' in dynamicMetadata", v.Kind())
	return nil
}

func (c *metadataConverter) convertTable(table *vm.Table, depth int) *structpb.Value {
	if table.Len() > 0 {
		list := &structpb.ListValue{}
		for i := 1; i <= table.Len(); i++ {
			list.Values = append(list.Values, c.convert(table.Get(vm.Int(i)), depth))
		}
		return structpb.NewListValue(list)
	}
	out := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	c.charge(2 * valueOverheadBytes) // the map
	for key, v := c.thread.NextTableEntry(table,
		vm.Value{}); !key.IsNil(); key, v = c.thread.NextTableEntry(table, key) {
		out.Fields[c.convertString(key)] = c.convert(v, depth)
	}
	return structpb.NewStructValue(out)
}

func (c *metadataConverter) convertString(v vm.Value) string {
	text, ok := v.CoerceToString()
	if !ok {
		c.thread.Errorf("unexpected type %s in table key (only string keys are supported)", v.Kind())
	}
	c.charge(len(text))
	return text
}

func (c *metadataConverter) charge(bytes int) {
	c.thread.CheckTime()
	c.thread.ChargeScratch(bytes)
	c.resultBytes += bytes
}
