package ddq

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// FunctionCall returns a task that calls a function of a Python App, for that app's topic.
// The arguments are a map or struct that encodes to a JSON object, or nil.
//
// Values are encoded as by encoding/json, except that at any depth a time.Duration arrives as a
// timedelta, and a nil slice or map as an empty one; a nil pointer is None. A time.Time arrives as
// a datetime, and []byte as bytes. Python keeps microseconds. Bytes travel as base64, so a pydantic
// model with a bytes field needs val_json_bytes="base64" in its config.
//
// The attempts and the expire_after of the function's @app.task hold unless the task states its
// own. Its other options, such as the backoff and key_limit, do not apply. Set them on the task:
//
//	task, err := ddq.FunctionCall("charge", map[string]any{"order_id": "7"})
//	task.Key, task.KeyLimit = "order:7", 1
func FunctionCall(function string, arguments any) (Task, error) {
	encoded, err := json.Marshal(arguments)
	if err != nil {
		return Task{}, fmt.Errorf("ddq: arguments of %s: %w", function, err)
	}
	if string(encoded) == "null" {
		encoded = []byte("{}")
	}
	if encoded[0] != '{' {
		return Task{}, fmt.Errorf("ddq: arguments of %s: got %T; pass a map or struct with the parameters' names", function, arguments)
	}
	name, _ := json.Marshal(function)
	encoded = forPython(encoded, reflect.ValueOf(arguments))
	return Task{Payload: fmt.Appendf(nil, `{"function":%s,"arguments":%s}`, name, encoded)}, nil
}

// forPython corrects the durations and nil collections in the JSON of a value. All other bytes
// stay, so that tags and marshalers keep their effect, and an equal call keeps an equal payload.
func forPython(encoded []byte, value reflect.Value) []byte {
	if !value.IsValid() || marshalsItself(value) {
		return encoded
	}
	kind, isNull := value.Kind(), string(encoded) == "null"
	switch {
	case value.Type() == durationType && encoded[0] != '"': // The tag option "string" asks for nanoseconds.
		return isoDuration(time.Duration(value.Int()))
	case kind == reflect.Pointer || kind == reflect.Interface:
		return forPython(encoded, value.Elem())
	case kind == reflect.Map && isNull:
		return []byte("{}")
	case kind == reflect.Slice && isNull:
		// Whether a slice is a list or base64 is the decision of encoding/json.
		empty, _ := json.Marshal(reflect.MakeSlice(value.Type(), 0, 0).Interface())
		return empty
	case encoded[0] == '[':
		var items []json.RawMessage
		_ = json.Unmarshal(encoded, &items) // The input is the output of json.Marshal.
		parts := make([][]byte, len(items))
		for i, item := range items {
			parts[i] = forPython(item, value.Index(i))
		}
		return fmt.Appendf(nil, "[%s]", bytes.Join(parts, []byte(",")))
	case encoded[0] == '{':
		return objectForPython(encoded, value)
	}
	return encoded
}

var durationType = reflect.TypeFor[time.Duration]()

// membersOf returns the fields of a struct, or the items of a map, by their names in JSON.
func membersOf(value reflect.Value) map[string]member {
	members := map[string]member{}
	if value.Kind() == reflect.Struct {
		addFields(members, value, nil)
	} else {
		for key, item := range value.Seq2() {
			members[keyName(key)] = member{value: item}
		}
	}
	return members
}

func objectForPython(encoded []byte, value reflect.Value) []byte {
	members := membersOf(value)
	var parts [][]byte
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	for _, _ = decoder.Token(); decoder.More(); {
		start := decoder.InputOffset()
		token, _ := decoder.Token()
		name, key := token.(string), bytes.TrimPrefix(encoded[start:decoder.InputOffset()], []byte(","))
		if value.Kind() == reflect.Map && value.Type().Key() == durationType {
			nanoseconds, _ := strconv.ParseInt(name, 10, 64)
			key = isoDuration(time.Duration(nanoseconds))
		}
		var item json.RawMessage
		_ = decoder.Decode(&item)
		parts = append(parts, fmt.Appendf(nil, "%s:%s", key, forPython(item, members[name].value)))
	}
	return fmt.Appendf(nil, "{%s}", bytes.Join(parts, []byte(",")))
}

// A member is the value behind a name in a JSON object. Of several fields, the lowest rank has the name.
type member struct {
	value reflect.Value
	rank  int
}

// addFields names a struct's fields as encoding/json does: the least embedded wins, then the tagged.
func addFields(members map[string]member, value reflect.Value, outer []reflect.Type) {
	if slices.Contains(outer, value.Type()) {
		return
	}
	for field, item := range value.Fields() {
		tag := field.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		embedsStruct := field.Anonymous && reflect.Indirect(item).Kind() == reflect.Struct
		rank := 2 * len(outer)
		switch {
		case tag == "-" || !(field.IsExported() || embedsStruct):
			continue
		case name == "" && embedsStruct:
			addFields(members, reflect.Indirect(item), append(outer, value.Type()))
			continue
		case name == "":
			rank++
		}
		name = cmp.Or(name, field.Name)
		if other, taken := members[name]; !taken || rank < other.rank {
			members[name] = member{item, rank}
		}
	}
}

func keyName(key reflect.Value) string {
	if key.Kind() == reflect.String {
		return key.String()
	}
	// A map with this key alone shows how encoding/json writes the key.
	single := reflect.MakeMap(reflect.MapOf(key.Type(), reflect.TypeFor[bool]()))
	single.SetMapIndex(key, reflect.ValueOf(true))
	encoded, _ := json.Marshal(single.Interface())
	var name string
	_ = json.Unmarshal(bytes.TrimSuffix(bytes.TrimPrefix(encoded, []byte("{")), []byte(":true}")), &name)
	return name
}

func marshalsItself(value reflect.Value) bool {
	implements := func(t reflect.Type) bool {
		return t.Implements(reflect.TypeFor[json.Marshaler]()) || t.Implements(reflect.TypeFor[encoding.TextMarshaler]())
	}
	return implements(value.Type()) || (value.CanAddr() && implements(reflect.PointerTo(value.Type())))
}

// isoDuration returns a JSON string in ISO 8601, the form in which Python sends a timedelta.
func isoDuration(duration time.Duration) []byte {
	const second, day = 1_000_000, 86_400_000_000
	sign, micros := "", duration.Microseconds()
	if micros < 0 {
		sign, micros = "-", -micros
	}
	return fmt.Appendf(nil, `"%sP%dDT%d.%06dS"`, sign, micros/day, micros%day/second, micros%second)
}
