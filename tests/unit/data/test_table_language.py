"""A table's language is that of its words, whatever names it asks about."""

from itertools import product

import pytest

from raft_ray.data import Row
from raft_ray.data.table_language import table_language
from raft_ray.errors import ConfigError
from raft_ray.matching.languages import language_of

NAMES = {
    "Japanese": ("Shinji Makoto Haruka Takeshi Yumiko", "Kobayashi Yoshida Takahashi Matsumoto", "Fukuoka Kanazawa"),
    "Polish": ("Łukasz Paweł Wojciech Małgorzata Grzegorz", "Zieliński Woźniak Kaczmarek Szymańska", "Gdańsk Szczecin"),
    "Finnish": ("Juhani Päivi Heikki Tuulikki Väinö", "Hämäläinen Mäkelä Järvinen Korhonen", "Jyväskylä Hyvinkää"),
    "Vietnamese": ("Nguyễn Trần Phạm Hoàng Đặng", "Hương Dũng Tuấn Thảo", "Huế Vinh"),
    "Chinese": ("王 李 张 刘 陈", "秀英 建国 桂兰 志强", "北京 成都"),
}
ENGLISH = {
    "questions": ("Where was {} born?", "Where did {} die?", "Who taught {}?", "Which company employs {}?"),
    "one question": ("What is the home town of {}?",),
    "keywords": ("Birthplace of {}",),
}
OTHERS = {
    "de": ("Wo wurde {} geboren?", "Für welche Firma arbeitet {}?"),
    "es": ("¿Dónde nació {}?", "¿En qué ciudad vive ahora {} con su familia?"),
    "fr": ("Où est né {} ?", "Dans quelle ville habite {} ?"),
    "nl": ("Waar is {} geboren?", "In welke stad woont {} tegenwoordig?"),
    "pl": ("Gdzie urodził się {}?", "W jakim mieście mieszka {}?"),
    "ru": ("Где родился {}?", "В каком городе сейчас живёт {}?"),
    "ja": ("{}はどこで生まれましたか。",),
}


def rows_about(names, forms, change=str):
    first, last, towns = (part.split() for part in NAMES[names])
    rows = []
    for index, name in enumerate(product(first, last)):
        question, answer = change(forms[index % len(forms)].format(" ".join(name))), change(towns[index % 2])
        rows.append(Row(index, index + 1, [{"role": "user", "content": question}], answer, [answer]))
    return rows


@pytest.mark.parametrize(("names", "forms"), list(product(NAMES, ENGLISH)))
def test_english_questions_about_foreign_names_are_english(names, forms):
    assert table_language(rows_about(names, ENGLISH[forms]), None) == "en"


@pytest.mark.parametrize("change", [str.lower, str.upper, str.title])
def test_the_case_of_a_table_does_not_change_whether_it_is_english(change):
    assert table_language(rows_about("Polish", ENGLISH["one question"], change), None) == "en"
    assert table_language(rows_about("Polish", OTHERS["de"], change), None) != "en"


@pytest.mark.parametrize("language", OTHERS)
def test_other_languages_are_recognised_beside_foreign_names(language):
    assert table_language(rows_about("Finnish", OTHERS[language]), None) == language


def test_a_single_english_sentence_about_foreign_names_is_english():
    assert language_of("Päivi Hämäläinen was born in Jyväskylä.") == "en"
    assert language_of("Päivi Hämäläinen wurde in Jyväskylä geboren.") != "en"


def test_a_given_language_overrules_the_rows():
    rows = rows_about("Polish", ENGLISH["questions"])

    assert table_language(rows, "pl") == "pl"
    with pytest.raises(ConfigError, match=r"data\.language=Polish: .* such as en or de"):
        table_language(rows, "Polish")
