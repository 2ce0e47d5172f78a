"""Guards and scores of rows that are not English."""

import pytest
from spellings import SAME

from raft_ray.config import RefineConfig
from raft_ray.evaluate.domain import contains
from raft_ray.matching.key_facts import TERSE_WORDS, missing_facts
from raft_ray.matching.normalise import count_words
from raft_ray.refine.guards import fired_guard
from raft_ray.refine.judges import Case

CHANGED = [
    ("这份保险的最高赔偿金额为{}，适用于所有客户。", "50万元", "50元", "key_facts"),
    ("这种药物的成人剂量是每次{}，请在饭后服用。", "5毫克", "5克", "key_facts"),
    ("这种药物的成人剂量是每次{}，请在饭后服用。", "5毫克", "5毫升", "key_facts"),
    ("这种药物每天服用{}，请在饭后用温水送服。", "三次", "五次", "key_facts"),
    ("이 보험의 최대 보상 금액은 {}이며 모든 고객에게 적용됩니다.", "50만원", "50원", "key_facts"),
    ("Взрослым следует принимать по {} препарата после еды.", "5 мг", "5 г", "key_facts"),
    ("Die Tagesdosis beträgt für alle Erwachsenen {} mg nach dem Essen.", "1.000", "1", "key_facts"),
    ("{} принимать этот препарат во время беременности.", "Да, можно", "Нет, нельзя", "key_facts"),
    ("孕妇{}可以服用这种药物，请先咨询医生。", "不", "", "opposite"),
    ("หญิงตั้งครรภ์{}ควรรับประทานยานี้", "ไม่", "", "opposite"),
    ("Die Versicherung deckt solche Schäden am Haus {}ab.", "nicht ", "", "opposite"),
    ("Este seguro {}cubre los daños causados por el agua.", "no ", "", "opposite"),
    ("Ce médicament {} être pris pendant la grossesse.", "ne peut pas", "peut", "opposite"),
    ("Этот препарат {}следует принимать во время беременности.", "не ", "", "opposite"),
]
KEPT = [
    ("这座大桥全长36公里，检修一次需要7天。", "这座大桥的长度是36千米，检修一次需要7日。"),
    ("出现这种情况有三种原因，可以拨打120求助。", "出现这种情况有三个原因，可以拨打120寻求帮助。"),
    ("这座城市目前有2100万人，地铁24小时运行。", "这座城市目前有2100万常住人口，地铁24个小时运行。"),
    ("En este caso no se debe tomar el medicamento.", "En ningún caso se debe tomar el medicamento."),
    ("O pagamento deve ser feito no dia 5 de cada mês.", "O pagamento deve ser feito dia 5 de cada mês."),
    ("这种药物的成人剂量是每次5毫克，请在饭后服用。", "请在饭后服用这种药物，成人每次的剂量为5.0毫克。"),
    ("这是一种非常常见的疾病，一般不需要治疗。", "这是一个很常见的疾病，通常无需治疗。"),
    ("铁是原子序数为26的元素，属于过渡金属。", "铁属于过渡金属，26是它的原子序数。"),
    ("Die Versicherung deckt solche Schäden nicht ab.", "Die Versicherung deckt keine solchen Schäden ab."),
    ("Erwachsene nehmen nach dem Essen 1.000 mg ein.", "Nach dem Essen nehmen Erwachsene 1000 mg ein."),
    ("The solution has a density of 1.000 at this temperature.", "At this temperature its density is 1."),
]


@pytest.mark.parametrize(("frame", "one", "other", "reason"), CHANGED)
def test_another_amount_or_the_opposite_is_refused(frame: str, one: str, other: str, reason: str) -> None:
    for gold, text in ((one, other), (other, one)):
        assert fired_guard(Case("", frame.format(gold), frame.format(text)), RefineConfig()) == reason
        assert fired_guard(Case("", frame.format(gold), frame.format(gold)), RefineConfig()) is None


@pytest.mark.parametrize(("gold", "text"), KEPT)
def test_a_faithful_rewrite_is_kept(gold: str, text: str) -> None:
    assert fired_guard(Case("", gold, text), RefineConfig()) is None


@pytest.mark.parametrize(
    "frame",
    ["根据我们的资料正确答案是{}这一点可以确定", "私たちの資料によると答えは{}ですと書いてあります", "정답은 {}입니다"],
)
def test_every_answer_is_found_between_letters_without_spaces(frame: str) -> None:
    answers = [line.partition(" | ")[0] for line in SAME.splitlines() if " | " in line]
    answers = [answer for answer in answers if not answer.endswith("-")]  # It is a hyphen there: `X-射线`.
    assert [answer for answer in answers if not contains(frame.format(answer), [answer])] == []
    assert [text for text in map(frame.format, answers) if missing_facts(text, text)] == []


@pytest.mark.parametrize(
    ("answer", "right", "wrong"),
    [
        ("Spam", "Das ist Spam.", "Das ist kein Spam."),
        ("kein Spam", "Das ist kein Spam.", "Das ist Spam."),
        ("спам", "Это спам.", "Это не спам."),
        ("是", "是的，可以。", "答案是否定的。"),
        ("是", "答案是：是", "否，这是错的。"),
        ("是", "当然是。", "答案是：否"),
        ("否", "答案是否", "是否可以？是。"),
    ],
)
def test_a_denied_answer_is_wrong(answer: str, right: str, wrong: str) -> None:
    assert (contains(right, [answer]), contains(wrong, [answer])) == (True, False)


def test_an_answer_in_the_word_order_of_its_question_is_no_echo() -> None:
    question, gold = "¿El seguro cubre los daños?", "Sí, los daños están cubiertos en todos los casos."
    texts = ("Sí, el seguro cubre los daños en todos los casos.", f"{question} {gold}")
    assert [fired_guard(Case(question, gold, text), RefineConfig()) for text in texts] == [None, "echo"]


@pytest.mark.parametrize("name", ["オーストラリア", "กรุงเทพมหานคร", "中华人民共和国"])
def test_a_name_is_a_short_answer(name: str) -> None:
    assert count_words(name) <= TERSE_WORDS


@pytest.mark.parametrize(
    ("text", "right", "wrong"),
    [
        ("赔偿金额为5万元。", "50000", "5"),
        ("赔偿金额为50,000元。", "5万元", "5元"),
        ("人口约为1.5亿。", "150 million", "1.5"),
        ("预算是2万亿。", "2 trillion", "2万"),
        ("人口は1億2,500万人です。", "125000000", "1億"),
        ("料金は3万5千円です。", "3万5000円", "3万"),
        ("价格是3万5。", "3万5", "300005"),
        ("年薪30万,50万", "50万", "300000.5"),
        ("2019年50万2020年60万", "50万", "502020"),
        ("有效期三十天，每周四十小时。", "三十天", "十小时"),
        ("需要二十天。", "二十天", "十天"),
        ("需要一百五十天。", "一百五十天", "五十天"),
        ("Die Stadt hat heute etwa 10.000 Einwohner.", "10000", "10"),
        ("La ciudad tiene hoy unos 10000 habitantes.", "10.000", "10"),
        ("The density of the liquid is 10.000 at this temperature.", "10", "10000"),
    ],
)
def test_a_part_of_a_number_is_not_the_number(text: str, right: str, wrong: str) -> None:
    assert (contains(text, [right]), contains(text, [wrong])) == (True, False)
    assert fired_guard(Case("", text, text, right=(right,)), RefineConfig()) is None
    assert missing_facts(text, text) == []
