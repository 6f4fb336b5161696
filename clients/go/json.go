package ddq

import (
	"context"
	"encoding"
	"encoding/base64"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// JSONTask returns a task whose payload is the value in JSON, for a [JSONHandler] of the same type.
func JSONTask[T any](value T) (Task, error) {
	payload, err := jsonv1.Marshal(value)
	if err != nil {
		return Task{}, fmt.Errorf("ddq: payload: %w", err)
	}
	return Task{Payload: payload}, nil
}

// JSONHandler returns a handler that decodes the payload with encoding/json. A task whose payload
// does not decode becomes a dead letter at once, since a retry would fail in the same way.
//
// A []byte may be standard base64, as Go writes it, or URL-safe base64, as Python and TypeScript do.
// A type with its own UnmarshalJSON gets its JSON unchanged.
func JSONHandler[T any](handler func(ctx context.Context, job *Job, payload T) error) Handler {
	if handler == nil {
		return nil // for Work to reject
	}
	return func(ctx context.Context, job *Job) error {
		payload, err := decodeJSON[T](job.Payload)
		if err != nil {
			return DeadLetter(fmt.Errorf("the payload is not JSON for %v: %w", reflect.TypeFor[T](), err))
		}
		return handler(ctx, job, payload)
	}
}

func decodeJSON[T any](encoded []byte) (T, error) {
	var first, second T
	err := json.Unmarshal(encoded, &first, plainBytes)
	if _, isBase64 := errors.AsType[base64.CorruptInputError](err); !isBase64 {
		return first, err
	}
	err = json.Unmarshal(encoded, &second, namedBytes)
	return second, err
}

// Only a function for all types can match a named type of bytes. Few payloads get it, because it is
// slow, and json panics at it for an embedded struct that is unexported and has a name in its tag.
var (
	plainBytes = json.JoinOptions(jsonv1.DefaultOptionsV1(), json.WithUnmarshalers(json.UnmarshalFromFunc(readBytes)))
	namedBytes = json.JoinOptions(jsonv1.DefaultOptionsV1(), json.WithUnmarshalers(json.UnmarshalFromFunc(readNamedBytes)))
)

var toStandardAlphabet = strings.NewReplacer("-", "+", "_", "/")

// readBytes reads base64 in either alphabet, with or without padding.
func readBytes(decoder *jsontext.Decoder, data *[]byte) error {
	if decoder.PeekKind() != jsontext.KindString {
		return errors.ErrUnsupported
	}
	token, err := decoder.ReadToken()
	if err != nil {
		return err
	}
	text, alphabet := toStandardAlphabet.Replace(token.String()), base64.RawStdEncoding
	if strings.Contains(text, "=") {
		alphabet = base64.StdEncoding
	}
	if *data, err = alphabet.DecodeString(text); err != nil {
		return fmt.Errorf("%s: %v", decoder.StackPointer(), err) // Not wrapped: a second pass cannot help.
	}
	return nil
}

func readNamedBytes(decoder *jsontext.Decoder, pointer any) error {
	switch pointer.(type) {
	case json.Unmarshaler, json.UnmarshalerFrom, encoding.TextUnmarshaler:
		return errors.ErrUnsupported
	}
	value := reflect.ValueOf(pointer).Elem()
	if value.Kind() != reflect.Slice || value.Type().Elem().Kind() != reflect.Uint8 {
		return errors.ErrUnsupported
	}
	var data []byte
	err := readBytes(decoder, &data)
	if err == nil {
		value.SetBytes(data)
	}
	return err
}
