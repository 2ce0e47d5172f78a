"""Answers, each with texts that state it in another spelling, and with texts that look as if they did."""

SAME = """
Unicode, case and layout
fire | ﬁre
efficient | eﬃcient
water | ｗａｔｅｒ
H2O | H₂O
CO2 | CO₂
café | cafe\u0301
Padmé Amidala | Padme Amidala
Skłodowska | SKŁODOWSKA
Straße | STRASSE
Ångström | Angstrom
Hans Christian Ørsted | Hans Christian Orsted
złoty | zloty
naïve | naive
Paris | Pa\u200bris | \u200bParis\ufeff | \u202bParis\u202c
cooperate | co\u00adoperate
Windows | Windows™
Coca-Cola Zero | Coca-Cola® Zero
Marie Curie | **Marie** _Curie_ | Marie\u00a0Curie
card arrival | card_arrival
Bohr's model | Bohr’s model
Bohr model | Bohr's model
don't | don’t
rock and roll | rock & roll
AT&T | AT & T
alkali-metal | alkali metal
alkali metal | alkali‑metal
The Hague | Hague
the Bahamas | Bahamas
U.S. | US
U.S.A. | USA
e.g. | eg
J.R.R. Tolkien | J. R. R. Tolkien
A.B.C.D.E.F. Tolkien | A. B. C. D. E. F. Tolkien
Scripts
北京 | 首都是北京。 | 不，北京才是首都。
不合格 | 该产品不合格。
サッカー | ｻｯｶｰです
서울 | 서울은 한국의 수도
กรุงเทพ | เมืองหลวงคือกรุงเทพ
القاهرة | عاصمة مصر هي \u200fالقاهرة\u200f.
مدرسة | مَدْرَسَة
كيك | \u06a9\u06cc\u06a9
Королёв | Королев
замок | за́мок
שלום | שָׁלוֹם
Москва | Столица — Москва.
Юг | на юг
Да | Ответ: да.
Ja | Die Antwort ist ja.
Αθήνα | ΑΘΗΝΑ
5 | ٥
42 | ४२ | ４２
1911 | 在1911年
404 | エラー404です
ユーザー | ユーザーIDです
开普敦 | 在南非开普敦
12 | 3×4=12，12是答案
-18℃ | 应保存在-18℃
14 | 碳-14
X射线 | 是X-射线
周三 | 会议在周三十点开始
Numbers by value
29 | $29.00
1000 | 1 000 | 1,000 | 1\u00a0000 | 1\u202f000 | 1\u2009000 | 1'000 | 1’000 | 1_000
1000000 | 1 000 000 | 1.000.000
1,000,000 | 1 million
2500000 | 2.5 million
3 billion | 3,000,000,000
100000 | 1,00,000
1234567 | 12,34,567
1234.5 | 1,234.50 | 1 234.5 | 1.234,50 | 1 234,50 | 1\u202f234,5 | 1'234,50
1234567.8 € | 1 234 567,80 €
1500 € | 1.500 € | 1.500€ | 1.500 Euro
12500 $ | 12.500 $ im Monat
R$ 1500 | R$ 1.500 | R$1.500
3.14 | 3,14
0.5 | 0,500 | .5 | ½ | 1/2
12345.678 | 12345,678
7 | 7.0
7.10 | 7.1
5 | 05 | (-2,5)
3 | three
12 | Twelve
0 | zero
1 | It has one electron.
2/4 | 1/2
0.75 | ¾
1.5 | 1½ | 1 1/2
1/3 | ⅓
2/3 | 4/6 | two thirds | two-thirds of it
0.25 | one quarter | a quarter of it
2.5 | two and a half
6.02e23 | 6.02 × 10²³ | 6.02 x 10^23 | 6.02×10^23
602000 | 6.02E5
1.6e-19 | 1.6 × 10⁻¹⁹
0.001 | 1e-3 | 1·10^-3
(3,4) | (3, 4)
4 | coordinates (3,4)
-4 | [3,-4]
3 million | three million people
three million | 3,000,000
206 bones | two hundred and six bones
100 | a hundred metres
343 million | three hundred forty-three million
-5 | minus five | It is negative five.
-5 million | minus five million
45 | forty-five
45 million | forty five million
-25 | minus twenty-five
3rd | third
21st | twenty-first century
404 | HTTP 404 500
500 errors | HTTP 404 500 errors
100 | Level 10 100 points
300 | 200 300 and 400
12345678 | 12 345 678
1538 | 1 538
Signs
-5 | −5 | –5 | ﹣5 | －5
-38.8 | −38.80 | minus 38.8 | negative 38.8 | (-38.8)
-0.5 | -½
+5 | 5
5 | +5
±5 | ± 5 | ±5
Units
50% | 50 % | 50 percent | 50 per cent | ５０％ | fifty percent | 50 Prozent | 50 por ciento | 50 процентов
$5 | five dollars | 5 dollars | 5 USD | USD 5 | US$5 | $5.00 | 5$
5 kg | 5 kilograms | 5.0 kg
3 km | three kilometres
5 h | five hours
5 mL | 5 ml | 5 millilitres
5 years | a 5-year period
100 km/h | 100 kilometres per hour | 100 km an hour
9 m/s | nine metres per second
5 km² | five square kilometres
5 kg to 10 kg | 5–10 kg
12.5% | 12,5 %
-$5 | $-5
$1,000 | $1000
$5 million | $5,000,000
$5000000 | 5 million dollars
€5 | 5 € | 5 euros | EUR 5
£5 | £ 5 | 5 GBP
¥500 | 500 JPY
50 kg | 50kg
20 °C | 20°C | 20 degrees Celsius | 20℃
68 °F | 68 degrees Fahrenheit
90° | 90 degrees
m² | m2
m^2 | m²
10² | 10^2
Dates, times and ranges
5–10 | 5-10 | 5 to 10 | 5 - 10 | from 5 to 10
1914–1918 | 1914—1918
1918 | 1914-1918
1914 | 1914–1918
01.02.2020 | 1/2/2020
2020-01-02 | 2020/1/2
2020 | 01/02/2020
3 May 2020 | 3 May, 2020
2024-03-05 | March 5, 2024
March 5, 2024 | on the 5th of March 2024
5 Mar 2024 | 2024-03-05
10:30 | at 10:30.
14:30 | 2:30 p.m.
5 pm | 17:00 | 5 o'clock in the afternoon
19th | the 19th century
Symbols and formulas
C++ | written in C++. | c++
C# | C#, of course | C♯
.NET | It runs on .NET. | .net
.py | files end in .py
Node.js | node.js
F# | F#.
A+ | an A+
A- | A-.
Na+ | Na⁺
Fe2+ | Fe²⁺
Cl- | Cl⁻
NaCl | It is NaCl (salt).
H2SO4 | H₂SO₄
CuSO4·5H2O | CuSO₄·5H₂O
[Ar] 3d6 4s2 | [Ar] 3d⁶ 4s²
E = mc² | E=mc^2
E = mc^2 | $E = mc^2$
1000 | \\boxed{1{,}000}
1/2 | \\frac{1}{2} | \\dfrac{1}{2}
5 kg | 5\\text{ kg}
90° | 90^\\circ
x^2 | x^{2}
-5 | 答案是-5
x > 5 | x>5 | so x > 5 holds | $x > 5$
x >= 5 | x ≥ 5
x <= 5 | x ≤ 5
x != 5 | x ≠ 5
a -> b | a → b
x + 5 | x+5
3 × 4 | 3 x 4 | 3*4
5 | **5** | $5$
😀 | 😀 is it
👍 | 👍🏽
∞ | It is ∞.
a.b@x.com | Write to A.B@x.com.
v1.2.3 | v1.2.3
1.2.3 | version 1.2.3.
007 | agent 007
"""


OTHER = """
Words at their boundaries
gold | It is a goldfish.
Krypton | Kryptonite
Lead | misleading
art | artist
Paris | Parisian
Marie Curie | Marie Skłodowska Curie | Curie, Marie
vitamin A | vitamin C | vitamin
not | No.
No one | one
x.com | a.b@x.com
Scripts
東京 | 京東
合格 | 不合格です | 该产品不合格。
有 | 没有
ใช่ | ไม่ใช่
합격 | 불합격
五天 | 十五天
18℃ | 应保存在-18℃
がん | かん
й | и
ї | і
سلام | كلام
Numbers
7 | 1.7 | 17 | 7.5 | 71 | 0.7 | 7,500
50 € | 1 234,50 €
1500 | 1.500 kg | $1.500 | $1.500 $2.500 | 1.5000 €
1 | 1 000 | 1,000 | 1.000.000 | one of them | No one knows. | the one that is known | 1/2 | 1\u00a0234
000 | 1 000 | 1 000
2 | 1/2 | H2O | 2,4-D | CO₂
5 | ½ | 5 million | forty-five | minus five
1/2 | 1/3 | 12
5 million | 5 billion | 5 | forty-five million
6.02e23 | 6.02e22 | 6.02
3.14 | 314
3,14 | 3,15
1.234 | 1,234
1,2,3 | 1,2,4
12 | 1,2,3
1.2 | 1.2.3
2.5 | (2,5) | [2,5]
-2.5 | (-2,5)
234 | 1\u202f234
345 | 12 345 678
1 | First, it is known.
-20 | minus twenty-five
3 | three million | three hundred | two hundred and three
1234 | 234
1.2.3 | 1.2.4
007 | 7
10² | 102
102 | 10²
1868 | 1886
9th | 19th
Signs
5 | -5 | −5 | –5 | minus 5
-5 | 5 | +5
-38.8 | 38.8
-10 | 5-10
-1918 | 1914-1918
±5 | 5
Units
50% | 50 kg | 50 | 500%
50 kg | 50% | 50 | 50 g | 150 kg
5 kg | 5 kilometres
5 hours | 5 minutes
2/3 | two of the thirds | two third-party tools
$5 | €5 | 5 | £5 | 5 euros | $50 | $5.50 | -$5 | $5 million
€5 | $5
20 °C | 20 °F | -20 °C
m² | m³
Dates, times and ranges
5–10 | 5 or 10 | 5, 10 | 5–11 | 15–10
01/02/2020 | 01/02/2021
2024-03-05 | 2024-05-03 | May 3, 2024
14:30 | 2:30 a.m.
10:30 | 10:31 | 10 and 30
Symbols and formulas
C | C++ | C#
C++ | C | C#
C# | C | C++
F# | F
.NET | net
.py | py
A+ | A | A-
A- | A
A | A-
Na+ | Na
Fe2+ | Fe3+ | Fe2
Fe | Fe2+
Cl- | Cl
Au | AuCl3 | au
He | he
CO | Co
Co | CO
ОН | он
R | r | are
pH | PH
x > 5 | x < 5 | x >= 5 | x 5 | x = 5
x = 5 | x ≠ 5
x + 5 | x - 5
x - 5 | x + 5
3 × 4 | 3 + 4 | 34
a -> b | a <- b
AT&T | ATT
2 | \\boxed{\\frac{1}{2}}
500 | 1{,}500
\\frac{1}{2} | -\\frac{1}{2}
5 | 答案是-5 | 答えは-5です
😀 | 😞
∞ | 8
+ | -
"""
