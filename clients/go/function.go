package ddq

import (
	"bytes"
	"crypto/rand"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"regexp"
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
	encoded, err := json.Marshal(arguments, forPython)
	if err != nil {
		return Task{}, fmt.Errorf("ddq: arguments of %s: %w", function, err)
	}
	if string(encoded) == "null" {
		encoded = []byte("{}")
	}
	if encoded[0] != '{' {
		return Task{}, fmt.Errorf("ddq: arguments of %s: got %T; pass a map or struct with the parameters' names", function, arguments)
	}
	if bytes.Contains(encoded, []byte(rankEnd)) {
		encoded = ranks.ReplaceAll(encoded, nil)
	}
	name, _ := json.Marshal(function, forPython)
	return Task{Payload: fmt.Appendf(nil, `{"function":%s,"arguments":%s}`, name, encoded)}, nil
}

// The bytes of a call must be the same in every release, because the server compares the payloads
// of two enqueues with one id.
var forPython = json.JoinOptions(
	jsonv1.DefaultOptionsV1(),
	json.FormatNilSliceAsNull(false),
	json.FormatNilMapAsNull(false),
	json.WithMarshalers(json.MarshalToFunc(writeDuration)),
)

// The keys of a map are sorted as text, and durations by the text of their nanoseconds. So such a
// key starts with that rank until the map is written. The random end sets it apart from other text.
var (
	rankEnd = " " + rand.Text()
	ranks   = regexp.MustCompile(`-?\d+` + rankEnd)
)

func writeDuration(encoder *jsontext.Encoder, duration time.Duration) error {
	text := isoDuration(duration)
	if kind, written := encoder.StackIndex(encoder.StackDepth()); kind == jsontext.KindBeginObject && written%2 == 0 {
		text = fmt.Sprintf("%d%s%s", duration, rankEnd, text)
	} else if quoted, _ := json.GetOption(encoder.Options(), json.StringifyNumbers); quoted {
		return errors.ErrUnsupported // The tag option "string" asks for nanoseconds.
	}
	return encoder.WriteToken(jsontext.String(text))
}

// isoDuration returns ISO 8601, the form in which Python sends a timedelta.
func isoDuration(duration time.Duration) string {
	const second, day = 1_000_000, 86_400_000_000
	sign, micros := "", duration.Microseconds()
	if micros < 0 {
		sign, micros = "-", -micros
	}
	return fmt.Sprintf("%sP%dDT%d.%06dS", sign, micros/day, micros%day/second, micros%second)
}
