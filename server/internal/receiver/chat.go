package receiver

import (
	"regexp"
	"strings"
	"sync"

	"github.com/forestall/forestall/server/internal/notice"
)

type object = map[string]any

// maxSlackText is below the 2000 characters of Discord, which has the lowest limit of the compatible services.
const maxSlackText = 1900

var (
	// slackEscapes applies Slack's three escapes, and keeps text from ending a code block.
	slackEscapes = strings.NewReplacer("&", "&amp;", "<", "&lt;", ">", "&gt;", "`", "'")
	// markup matches what could format, link or mention outside a code block.
	markup = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`[^\pL\pN ():,./-]|://|:\S+:`) })
	// broadcasts matches the mentions that some compatible services find even in a code block.
	broadcasts = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`(?i)@(channel|here|everyone|all)\b`) })
)

// slackPayload uses only the field text, which all compatible services show. They differ in their markup, but
// none interprets it in a code block.
func slackPayload(m Message) object {
	t := m.text()
	heading := markup().ReplaceAllString(m.Cluster+": "+t.title, " ")
	body := broadcasts().ReplaceAllString(slackEscapes.Replace(t.body()), "@\u200b$1")
	return object{"text": heading + "\n```\n" + strings.TrimSpace(cut(body, maxSlackText-len(heading))) + "\n```", "unfurl_links": false, "unfurl_media": false}
}

// teamsPayload returns an Adaptive Card. A TextRun, unlike a TextBlock or FactSet, has no Markdown.
func teamsPayload(m Message) object {
	run := func(s, weight, color string) object {
		return object{"type": "TextRun", "text": strings.ReplaceAll(s, "{{", "{ {"), "weight": weight, "color": color} // {{ starts a date function
	}
	t, color := m.text(), "Default"
	switch {
	case m.resolved():
		color = "Good"
	case t.severity == notice.Critical:
		color = "Attention"
	case t.severity == notice.Warning:
		color = "Warning"
	}
	body := []object{{"type": "RichTextBlock", "inlines": []object{run(t.heading(m.Cluster), "Bolder", color)}}}
	for _, l := range t.lines {
		body = append(body, object{"type": "RichTextBlock", "spacing": "Small", "inlines": []object{run(l.label+": ", "Bolder", "Default"), run(l.value, "Default", "Default")}})
	}
	return object{"type": "message", "attachments": []object{{
		"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": nil,
		"content": object{"$schema": "http://adaptivecards.io/schemas/adaptive-card.json", "type": "AdaptiveCard", "version": "1.2", "body": body},
	}}}
}
