"""Text of users is text, wherever it stands in a page."""

from ropewalk.console.markup import Markup, _made_attribute, _made_link, el, html_page, joined, link, with_code


def test_text_and_attributes_are_escaped_and_markup_is_not() -> None:
    name = "<script>alert('1')</script> & \"x\""
    assert el("a", name, el("b", 1), href=name) == (
        '<a href="&lt;script&gt;alert(&#x27;1&#x27;)&lt;/script&gt; &amp; &quot;x&quot;">'
        "&lt;script&gt;alert('1')&lt;/script&gt; &amp; \"x\"<b>1</b></a>"
    )


def test_what_is_none_is_left_out_and_nothing_is_not() -> None:
    assert el("td", None, 0, class_=None, hidden=False, data_v=0) == '<td data-v="0">0</td>'
    assert el("input", required=True) == "<input required>"
    assert joined([["a", ["b"]], Markup("<br>")]) == "ab<br>"


def test_a_link_carries_every_name() -> None:
    assert link() == "/console"
    assert link("sagas", "a/b ?", service="", after=None, state="x&y") == "/console/sagas/a%2Fb%20%3F?state=x%26y"


def test_long_values_are_not_kept() -> None:
    def kept() -> list[int]:
        return [each.cache_info().currsize for each in (_made_attribute, _made_link)]

    before = kept()
    for number in range(50):
        el("path", d=f"M{number}" + "L1 1" * 100)
        assert link("sagas", f"{number}" * 300) == f"/console/sagas/{number}{f'{number}' * 299}"
        link("events", key=f"{number}" * 300)
    assert kept() == before


def test_a_whole_page_escapes_control_characters_and_keeps_its_style() -> None:
    page = html_page("a\x1b<", [el("p", "b\u202e", title="c\x00")], style="p > a {}")
    assert "<title>a\\u001b&lt;</title><style>p > a {}</style>" in page
    assert '<body><p title="c\\u0000">b\\u202e</p></body>' in page


def test_backticks_become_code_and_their_text_stays_text() -> None:
    assert with_code("Run `a <b>`, not ` <i>") == "Run <code>a &lt;b&gt;</code>, not ` &lt;i&gt;"
