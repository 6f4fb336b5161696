package ddq

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"
)

func TestFunctionCall(t *testing.T) {
	task := must(FunctionCall("cancel_unpaid", map[string]any{"order_id": 9007199254740993}))
	equal(t, "payload", string(task.Payload), `{"function":"cancel_unpaid","arguments":{"order_id":9007199254740993}}`)
	equal(t, "no arguments", string(must(FunctionCall("f", nil)).Payload), `{"function":"f","arguments":{}}`)
	_, err := FunctionCall("f", []int{1})
	equal(t, "a list is rejected", err != nil, true)
}

type ownFormat struct{ Wait time.Duration }

func (*ownFormat) MarshalJSON() ([]byte, error) { return []byte(`{"Wait":[1]}`), nil }

func TestArgumentsAreEncodedForPython(t *testing.T) {
	type inner struct {
		Wait   time.Duration
		Hidden time.Duration
		Other  []int `json:"Tagged"`
	}
	type rival struct{ Tagged map[string]int }
	type outer struct {
		*outer
		rival
		*inner
		Hidden  int
		Skipped []int `json:"-"`
		Omitted []int `json:",omitempty"`
		private []int
	}
	const second = `"P0DT1.000000S"`
	for _, c := range []struct {
		value any
		want  string
	}{
		{5 * time.Millisecond, `"P0DT0.005000S"`},
		{time.Duration(math.MinInt64), `"-P106751DT85636.854775S"`},
		{[]any{new(time.Second), [1]time.Duration{time.Second}}, `[` + second + `,[` + second + `]]`},
		{[]any{[]string(nil), map[string]int(nil), []byte(nil), (*[]int)(nil), nil}, `[[],{},"",null,null]`},
		{[]any{[]byte{0xfb, 0xff}, time.Unix(7, 0).UTC(), json.RawMessage(nil)}, `["+/8=","1970-01-01T00:00:07Z",null]`},
		{map[string][]int{"<a>": nil, "b": {1}}, `{"\u003ca\u003e":[],"b":[1]}`},
		{map[time.Duration][]int{time.Second: nil}, `{` + second + `:[]}`},
		{map[time.Duration]int{time.Second: 1, time.Second / 2: 2}, `{` + second + `:1,"P0DT0.500000S":2}`},
		{map[netip.Addr]time.Duration{netip.IPv6Loopback(): time.Second}, `{"::1":` + second + `}`},
		{outer{inner: &inner{Wait: time.Second}, Hidden: 7}, `{"Wait":` + second + `,"Tagged":[],"Hidden":7}`},
		{struct {
			Wait time.Duration `json:",string"`
		}{time.Second}, `{"Wait":"1000000000"}`},
		{[]ownFormat{{}}, `[{"Wait":[1]}]`},
		{ownFormat{time.Second}, `{"Wait":` + second + `}`},
	} {
		task := must(FunctionCall("f", map[string]any{"x": c.value}))
		equal(t, "payload", string(task.Payload), `{"function":"f","arguments":{"x":`+c.want+`}}`)
	}
}

func TestAJSONPayloadArrivesTypedOrBecomesADeadLetter(t *testing.T) {
	type mail struct{ To string }
	var got mail
	handler := JSONHandler(func(_ context.Context, _ *Job, payload mail) error { got = payload; return nil })
	equal(t, "error", handler(t.Context(), &Job{Payload: must(JSONTask(mail{"ada"})).Payload}), nil)
	equal(t, "payload", got, mail{"ada"})
	failed, _ := errors.AsType[*failure](handler(t.Context(), &Job{Payload: []byte(`{"To":7}`)}))
	equal(t, "dead", failed.dead, true)
	_, err := JSONTask(math.NaN())
	equal(t, "NaN is rejected", err != nil, true)
}

func received[T any](payload string) (got T, err error) {
	handler := JSONHandler(func(_ context.Context, _ *Job, value T) error { got = value; return nil })
	err = handler(context.Background(), &Job{Payload: []byte(payload)})
	return got, err
}

func checkSpellings[T any](t *testing.T, value string, spellings []string) {
	want := must(received[T](value))
	written := string(must(JSONTask(want)).Payload)
	equal(t, written+" is a known spelling", slices.Contains(spellings, written), true)
	for _, spelling := range spellings {
		got, err := received[T](spelling)
		if moment, ok := any(&got).(*time.Time); ok {
			*moment = moment.UTC()
		}
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v and %v, want %v", spelling, got, err, want)
		}
	}
}

func TestTheJSONValuesOfAllLibraries(t *testing.T) {
	checks := map[string]func(*testing.T, string, []string){
		"text": checkSpellings[string], "integer": checkSpellings[int64], "float": checkSpellings[float64],
		"boolean": checkSpellings[bool], "bytes": checkSpellings[[]byte], "time": checkSpellings[time.Time],
	}
	type row struct {
		Name, Type string
		JSON       []string
		Value      json.RawMessage
	}
	for _, r := range must(received[[]row](string(must(os.ReadFile("../../tests/conformance/json_values.json"))))) {
		if r.Type == "time" {
			r.Value = must(json.Marshal(time.UnixMilli(must(received[int64](string(r.Value)))).UTC()))
		}
		t.Run(r.Name, func(t *testing.T) { checks[r.Type](t, string(r.Value), r.JSON) })
	}
}

func TestOnlyBytesAreReadInBothAlphabetsAtAnyDepth(t *testing.T) {
	type digest []byte
	type Base struct{ Digest digest }
	type file struct {
		*Base
		Parts map[int][]*[]byte `json:"p"`
		First [1]Base
		Name  string
		Raw   json.RawMessage
		Any   any
	}
	got, err := received[*file](` { "digest" : "-_8=" , "p": {"7": [ null, "-_8", "+/8=" ]}, "first": [{"Digest": "\u002d_8="}, 1],
		"name": "-_8=", "raw": "-_8=", "any": ["-_8="], "unknown": {"a": 1e999} } `)
	equal(t, "error", err, nil)
	equal(t, "value", string(must(json.Marshal(got))),
		`{"Digest":"+/8=","p":{"7":[null,"+/8=","+/8="]},"First":[{"Digest":"+/8="}],"Name":"-_8=","Raw":"-_8=","Any":["-_8="]}`)
	type unexported struct{ Data []byte }
	type tagged struct {
		unexported `json:"in"`
	}
	equal(t, "embedded", string(must(received[tagged](`{"in":{"data":"-_8"}}`)).Data), "\xfb\xff")
	for _, payload := range []string{`{"digest":"!"}`, `{"digest":"-_8=","name":[7]}`, `{"digest":"-_8="`, ``} {
		_, err := received[file](payload)
		equal(t, payload, OutcomeOf(err).Action, ActionDeadLetter)
	}
}

func TestNamedBytesAreReadBesideATaggedUnexportedStruct(t *testing.T) {
	type digest []byte
	type unexported struct{ Parts map[string][]digest }
	type file struct {
		unexported `json:"in"`
		Digest     digest
		Name       string
	}
	got, err := received[file](`{"name": "-_8", "digest" : "-_8=", "in": {"parts": {"-": [ "\u002d_8", null, "+/8", "__8" ]}}}`)
	equal(t, "error", err, nil)
	equal(t, "value", string(must(json.Marshal(got))), `{"in":{"Parts":{"-":["+/8=",null,"+/8=","//8="]}},"Digest":"+/8=","Name":"-_8"}`)
	for _, payload := range []string{`{"in":{},"digest":"!"}`, `{"in":{},"digest":"-_8=","name":7}`} {
		_, err := received[file](payload)
		equal(t, payload, OutcomeOf(err).Action, ActionDeadLetter)
	}
}

func TestAnIntegerInAnAnyKeepsItsDigits(t *testing.T) {
	type digest []byte
	type event struct {
		Values any
		Digest digest
	}
	const values = `[9007199254740991,9007199254740993,-9007199254740992,{"a":123456789012345678901234567890},1e20,1.5,"7",null]`
	want := []any{
		9007199254740991.0, json.Number("9007199254740993"), json.Number("-9007199254740992"),
		map[string]any{"a": json.Number("123456789012345678901234567890")}, 1e20, 1.5, "7", nil,
	}
	for _, got := range []any{
		must(received[any](values)),
		must(received[[]any](values)),
		must(received[event](`{"values":` + values + `,"digest":"-_8"}`)).Values,
	} {
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %#v, want %#v", got, want)
		}
	}
	_, err := received[any](`1e400`)
	equal(t, "out of range", OutcomeOf(err).Action, ActionDeadLetter)
}
